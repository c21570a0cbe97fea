# Replaces the NVIDIA GPUs with simulated GPUs.
services:
  agent:
    environment: {LLMOS_DEVICES_SPEC: 4xH100-80GB}
    deploy: !reset null
