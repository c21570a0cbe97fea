"""Asks every node of a Ray cluster for a square: the driver of ray.yaml."""

import os

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy


@ray.remote
def square(number: int) -> tuple[str, int]:
    return os.environ["LLMOS_TASK_ID"], number * number


ray.init()
nodes = [node["NodeID"] for node in ray.nodes() if node["Alive"]]
answers = [
    square.options(scheduling_strategy=NodeAffinitySchedulingStrategy(node, soft=False)).remote(number)
    for number, node in enumerate(nodes, start=1)
]
for task, answer in ray.get(answers):
    print(f"{task} returned {answer}")
