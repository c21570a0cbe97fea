# The servers keep quorum if one server is down, and a departing agent needs another agent to
# receive its data.
{{- range $component := list "server" "agent" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "llmos.name" $ }}-{{ $component }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "llmos.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "llmos.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
{{- end }}
