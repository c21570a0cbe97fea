#!/bin/bash
# Prepares the node: imports the image $1, adds four GPUs, and creates a restricted namespace and
# static volumes in /var/lib/volumes.
set -euo pipefail
ctr -n k8s.io images import "$1"
kubectl patch node node1 --subresource status --type merge -p '{"status": {"capacity": {"nvidia.com/gpu": "4"}, "allocatable": {"nvidia.com/gpu": "4"}}}'
kubectl create namespace llmos
kubectl label namespace llmos pod-security.kubernetes.io/{enforce,warn}=restricted
kubectl config set-context --current --namespace llmos

# volume NAME CLAIM CLASS MODE OWNER. Kubernetes does not apply fsGroup to a hostPath volume.
volume() {
  install -d -o "$5" -g "$5" "/var/lib/volumes/$1"
  kubectl apply -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1}
spec:
  claimRef: {namespace: llmos, name: $2}
  storageClassName: $3
  accessModes: [$4]
  capacity: {storage: 1Gi}
  hostPath: {path: /var/lib/volumes/$1}
END
}
for i in 0 1 2; do volume llmos-server-$i data-llmos-server-$i servers ReadWriteOnce 10001; done
volume shared shared shared ReadWriteMany 10002
kubectl apply -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shared}
spec: {storageClassName: shared, accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
END
