"""Submits a job by a client that was generated from the OpenAPI document, and waits for it. TestGeneratedOpenAPIClientRunsJob runs it."""

import ssl
import sys

from llmos_api import Client
from llmos_api.api.jobs import get_job, get_series, submit_job
from llmos_api.models import SubmitJobRequest

address, folder = sys.argv[1:]
trust = ssl.create_default_context(cafile=folder + "/ca.crt")
trust.load_cert_chain(folder + "/node.crt", folder + "/node.key")
client = Client(base_url="https://" + address, verify_ssl=trust)
spec = {"name": "made", "roles": [{"name": "worker", "count": 1, "command": ["echo", "@llmos loss=2.5"]}]}
job = submit_job.sync(client=client, body=SubmitJobRequest.from_dict({"spec": spec})).job_id
with client.get_httpx_client().stream("GET", f"/api/v1/jobs/{job}:watch", timeout=60) as watch:
    for _ in watch.iter_lines():  # generators know no streams; this one ends with the job
        pass
curves = get_series.sync(job, client=client)
print(job, get_job.sync(job, client=client).job.state, curves.series[0].name, curves.series[0].value)
