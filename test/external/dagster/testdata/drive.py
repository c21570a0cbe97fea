"""Runs the flow. The worker loses its connection once after each of two submissions."""

import dagster
import flow

import llmos

pending_faults = {"prepare-2", "train-1"}
real_wait = llmos.Job.wait


def wait_with_fault(job, timeout=None):
    result = real_wait(job, timeout)
    if job.id in pending_faults:
        pending_faults.remove(job.id)
        raise ConnectionError("the worker lost its connection")
    return result


llmos.Job.wait = wait_with_fault
outcome = flow.pipeline.execute_in_process(instance=dagster.DagsterInstance.ephemeral(settings={"telemetry": {"enabled": False}}))
print("retried:", *[event.step_key for event in outcome.all_events if event.is_step_restarted])
