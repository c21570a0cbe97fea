apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "llmos.name" . }}-server
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "llmos.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "llmos.name" . }}-server
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "llmos.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ include "llmos.name" . }}-join]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "llmos.name" . }}-server
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "llmos.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "llmos.name" . }}-server}
subjects:
  - {kind: ServiceAccount, name: {{ include "llmos.name" . }}-server, namespace: {{ .Release.Namespace | quote }}}
