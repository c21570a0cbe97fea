{{- $agent := .Values.agent -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "llmos.name" . }}-agent
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "llmos.labels" . | nindent 4 }}
spec:
  replicas: {{ $agent.replicas }}
  # An additional pod could stay pending, because the old pods may have all GPUs.
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  selector:
    matchLabels:
      {{- include "llmos.selector" . | nindent 6 }}
      app.kubernetes.io/component: agent
  template:
    metadata:
      labels:
        {{- include "llmos.labels" . | nindent 8 }}
        app.kubernetes.io/component: agent
      annotations: {{ toJson $agent.podAnnotations }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ $agent.terminationGracePeriodSeconds }}
      {{- with $agent.runtimeClassName }}
      runtimeClassName: {{ quote . }}
      {{- end }}
      securityContext: {{- include "llmos.podSecurity" 10002 | nindent 8 }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson $agent.nodeSelector }}
      tolerations: {{ toJson $agent.tolerations }}
      containers:
        - name: agent
          image: {{ $agent.image | default (include "llmos.image" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [llmos, agent]
          args:
            - --data-dir=/var/lib/llmos/agent
            - --join={{ include "llmos.serverAddresses" . }}
            - --advertise=$(POD_IP)
            - --label=kubernetes_node=$(NODE_NAME)
            - --shutdown-deadline={{ sub $agent.terminationGracePeriodSeconds 10 }}s
            {{- if $agent.sharedClaim }}
            - --shared-dir=/shared
            {{- end }}
            {{- range $agent.trustedQueues }}
            - {{ printf "--trust-queue=%s" . | quote }}
            {{- end }}
            {{- range $agent.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            # The agent erases this variable at startup. Tasks could read a mounted file.
            - {name: LLMOS_TOKEN, valueFrom: {secretKeyRef: {name: {{ include "llmos.name" . }}-join, key: agent-token}}}
            {{- if not $agent.gpus }}
            # CUDA base images set this variable to "all".
            - {name: NVIDIA_VISIBLE_DEVICES, value: void}
            {{- end }}
          ports:
            - {name: cluster, containerPort: 7301}
            - {name: gossip, containerPort: 7301, protocol: UDP}
          # If a rollout or an eviction stopped the next agent before this node has registered, that agent
          # might have no node to which it can copy its data. The agent has no liveness probe, because a
          # restart of the container would end all tasks.
          readinessProbe:
            exec: {command: [llmos, agent, ready, --data-dir=/var/lib/llmos/agent]}
            periodSeconds: 5
            timeoutSeconds: 15
          resources:
            requests: {{ toJson $agent.requests }}
            limits:
              cpu: {{ $agent.cpu | quote }}
              memory: {{ $agent.memory }}
              {{- if $agent.gpus }}
              {{ $agent.gpuResource }}: {{ $agent.gpus }}
              {{- end }}
              {{- with $agent.extraResources }}{{ toYaml . | nindent 14 }}{{ end }}
          securityContext: {{- include "llmos.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/llmos}
            - {name: shm, mountPath: /dev/shm}
            - {name: tmp, mountPath: /tmp}
            - {name: home, mountPath: /home/train}
            {{- if $agent.sharedClaim }}
            - {name: shared, mountPath: /shared}
            {{- end }}
            {{- with $agent.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {{ merge (dict "name" "data") ($agent.dataVolume | default (dict "emptyDir" dict)) | toJson }}
        - {name: shm, emptyDir: {medium: Memory, sizeLimit: {{ $agent.shmSize }}}}
        - {name: tmp, emptyDir: {}}
        - {name: home, emptyDir: {}}
        {{- with $agent.sharedClaim }}
        - {name: shared, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- with $agent.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
