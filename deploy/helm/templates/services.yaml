# This Service gives each server a stable DNS name. The names must resolve before the pods are
# ready, because a server becomes ready only after the servers have elected a leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "llmos.name" . }}-server
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "llmos.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "llmos.selector" . | nindent 4 }}
    app.kubernetes.io/component: server
  ports:
    - {name: cluster, port: 7300}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "llmos.name" . }}-gateway
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "llmos.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.gateway.annotations | nindent 4 }}
spec:
  type: {{ .Values.gateway.type }}
  selector:
    {{- include "llmos.selector" . | nindent 4 }}
    app.kubernetes.io/component: server
  ports:
    - {name: gateway, port: {{ .Values.gateway.port }}, targetPort: gateway}
