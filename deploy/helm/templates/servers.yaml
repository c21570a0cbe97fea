{{- $server := .Values.server -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "llmos.name" . }}-server
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "llmos.labels" . | nindent 4 }}
spec:
  replicas: {{ $server.replicas }}
  serviceName: {{ include "llmos.name" . }}-server
  # No server becomes ready without quorum, so all servers must start together. Updates still
  # replace one server at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "llmos.selector" . | nindent 6 }}
      app.kubernetes.io/component: server
  template:
    metadata:
      labels:
        {{- include "llmos.labels" . | nindent 8 }}
        app.kubernetes.io/component: server
      annotations:
        kubectl.kubernetes.io/default-container: server
        checksum/scripts: {{ (.Files.Glob "scripts/*.py").AsConfig | sha256sum | quote }}
        {{- with $server.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "llmos.name" . }}-server
      enableServiceLinks: false
      terminationGracePeriodSeconds: 45   # the gateway drains its requests for up to 30 seconds
      securityContext: {{- include "llmos.podSecurity" 10001 | nindent 8 }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson $server.nodeSelector }}
      tolerations: {{ toJson $server.tolerations }}
      {{- $labels := include "llmos.selector" . | fromYaml | merge (dict "app.kubernetes.io/component" "server") }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $labels) }}
      affinity:
        podAntiAffinity:
          {{- if eq $server.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
          {{- end }}
      containers:
        - name: server
          image: {{ include "llmos.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [python3, /scripts/start_server.py]
          args:
            - --advertise=$(LLMOS_NAME).{{ include "llmos.serverDomain" . }}
            {{- $gateway := printf "%s-gateway" (include "llmos.name" .) }}
            {{- $qualified := printf "%s.%s" $gateway .Release.Namespace }}
            - --gateway-names={{ $gateway }},{{ $qualified }},{{ $qualified }}.svc,{{ $qualified }}.svc.{{ .Values.clusterDomain }}
            # With a settings file, the server saves no flags that would outlast a change of the values.
            - --config=/dev/null
            {{- range $server.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env: {{- include "llmos.serverEnv" . | nindent 12 }}
          ports:
            - {name: cluster, containerPort: 7300}
            - {name: gossip, containerPort: 7300, protocol: UDP}
            - {name: gateway, containerPort: 7380}
          startupProbe:
            exec: {command: [python3, /scripts/check_voter.py]}
            periodSeconds: 5
            timeoutSeconds: 15
            failureThreshold: 120
          # These probes do not require a leader, so a loss of quorum does not stop the gateways.
          readinessProbe:
            tcpSocket: {port: cluster}
            timeoutSeconds: 5
          livenessProbe:
            exec: {command: [llmos, status, --local, --server, "127.0.0.1:7300"]}
            periodSeconds: 30
            timeoutSeconds: 15
            failureThreshold: 4
          resources: {{ toJson $server.resources }}
          securityContext: {{- include "llmos.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/llmos}
            - {name: data, mountPath: /readonly, readOnly: true}
            - {name: scripts, mountPath: /scripts}
            - {name: tmp, mountPath: /tmp, subPath: server}
            {{- with $server.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        - name: tokens
          image: {{ include "llmos.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [python3, /scripts/refresh_tokens.py]
          env:
            {{- include "llmos.serverEnv" . | nindent 12 }}
            - {name: NODE_RETENTION, value: {{ .Values.agent.nodeRetention | quote }}}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {cpu: 500m, memory: 256Mi}
          securityContext: {{- include "llmos.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /readonly, readOnly: true}
            - {name: scripts, mountPath: /scripts}
            - {name: tmp, mountPath: /tmp, subPath: tokens}
      volumes:
        - {name: scripts, configMap: {name: {{ include "llmos.name" . }}-scripts}}
        - {name: tmp, emptyDir: {}}
        {{- with $server.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- if kindIs "string" $server.storage.className }}
        storageClassName: {{ $server.storage.className | quote }}
        {{- end }}
        resources: {requests: {storage: {{ $server.storage.size }}}}
