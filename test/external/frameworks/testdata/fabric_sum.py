"""Lightning Fabric's processes add up their numbers; `fabric run` has started them."""

import torch
from lightning.fabric import Fabric

fabric = Fabric()
total = fabric.all_reduce(torch.tensor(fabric.global_rank + 1), reduce_op="sum")
print(f"process {fabric.global_rank} of {fabric.world_size}: the sum is {int(total)}")
