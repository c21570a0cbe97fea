"""Creates the input of bench-elastic from a clone of petuum/adaptdl.

The interpolation depends on how SciPy triangulates the measurements, so use scipy==1.10.1.
"""

import argparse
import csv
import json
import shutil
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

import numpy as np
from scipy.interpolate import LinearNDInterpolator

LOADS = ["0.5", "1.0", "1.5", "2.0"]
INTERPOLATED_NODES = range(5, 17)
GPUS_PER_NODE = 4
STEP_COLUMNS = ["num_nodes", "num_replicas", "local_bsz", "step_time", "sync_time"]
RESULT_COLUMNS = ["load", "workload", "name", "pollux_jct_s", "tiresias_jct_s"]


def read_table(path: Path) -> list[dict[str, str]]:
    with path.open(encoding="utf-8-sig", newline="") as file:
        return list(csv.DictReader(file))


def write_table(path: Path, columns: list[str], rows: Iterable[list[object]]) -> None:
    with path.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(columns)
        writer.writerows(rows)


def read_measurements(profile: Path) -> list[list[float]]:
    """Returns rows of STEP_COLUMNS. Placements with the same node and GPU counts are averaged."""
    times = defaultdict(list)
    for row in read_table(profile / "placements.csv"):
        gpus = [int(digit) for digit in row["placement"]]
        key = (len(gpus), sum(gpus), int(row["local_bsz"]))
        times[key].append([float(row["step_time"]), float(row["sync_time"])])
    rows = [[*key, *np.mean(times[key], axis=0)] for key in sorted(times)]
    for row in read_table(profile / "scalability.csv"):
        rows.append([float(row[column]) for column in STEP_COLUMNS])
    return rows


def interpolate_steps(profile: Path) -> Iterator[list[object]]:
    """Yields rows of STEP_COLUMNS, but omits each row that lies on the line between its neighbors."""
    measured = np.array(read_measurements(profile))
    interpolate = LinearNDInterpolator(measured[:, :3], measured[:, 3:])
    # ncf has about 32,000 batch sizes. It always runs on one GPU, so a coarse table changes no result.
    stride = 1024 if profile.name == "ncf" else 1
    all_batches = np.arange(measured[:, 2].min(), measured[:, 2].max() + 1, stride)
    for nodes in INTERPOLATED_NODES:
        for gpus in range(nodes, nodes * GPUS_PER_NODE + 1):
            # Pollux queries one point at a time. In a longer query, a result depends on the previous point.
            times = np.array([interpolate(nodes, gpus, batch) for batch in all_batches])
            in_range = ~np.isnan(times[:, 0])
            batches = all_batches[in_range]
            times = times[in_range]
            needed = np.ones(len(batches), dtype=bool)
            needed[1:-1] = np.abs(np.diff(times, n=2, axis=0)).max(axis=1) > 1e-12
            for i in np.flatnonzero(needed):
                yield [nodes, gpus, int(batches[i]), *times[i]]


def read_published_results(results: Path) -> Iterator[list[object]]:
    """Yields a row of RESULT_COLUMNS for each job."""
    for load in LOADS:
        pollux = json.loads((results / f"pollux-{load}/summary.json").read_bytes())
        tiresias = json.loads((results / f"tiresias-{load}/summary.json").read_bytes())
        for workload, jobs in pollux["jcts"].items():
            for name, seconds in jobs.items():
                yield [load, workload.removeprefix("workload-"), name, seconds, tiresias["jcts"][workload][name]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("clone", type=Path, help="a clone of petuum/adaptdl at commit c793c708")
    parser.add_argument("output", type=Path, help="the directory to create, such as ~/.cache/llmos/traces/pollux")
    args = parser.parse_args()
    simulator = args.clone / "simulator"
    if not simulator.is_dir():
        parser.error(f"{simulator} does not exist; check out commit c793c708")
    if args.output.exists():
        parser.error(f"{args.output} already exists; remove it or choose another directory")

    for workloads in simulator.glob("workloads*"):
        shutil.copytree(workloads, args.output / workloads.name)
    profiles = args.output / "profiles"
    shutil.copytree(simulator / "traces", profiles)
    for measurements in profiles.glob("*/scalability.csv"):
        profile = measurements.parent
        write_table(profile / "interp5plus.csv", STEP_COLUMNS, interpolate_steps(profile))
    write_table(profiles / "published_jcts.csv", RESULT_COLUMNS, read_published_results(simulator / "results-jobload"))


if __name__ == "__main__":
    main()
