apiVersion: v2
name: llmos
description: GPU cluster scheduler for training and serving models
type: application
kubeVersion: ">=1.25.0-0"
# `make packages` replaces both versions.
version: 0.0.0
appVersion: 0.0.0
