apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "llmos.name" . }}-scripts
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "llmos.labels" . | nindent 4 }}
data: {{- (.Files.Glob "scripts/*.py").AsConfig | nindent 2 }}
