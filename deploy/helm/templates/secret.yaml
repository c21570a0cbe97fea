# The server pods write the data; see scripts/release_secret.py. Like the servers' volumes, the
# Secret remains after helm uninstall, because it records that the cluster exists.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "llmos.name" . }}-join
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "llmos.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
type: Opaque
