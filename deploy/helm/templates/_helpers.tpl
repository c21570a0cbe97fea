{{/* The prefix of all object names. A StatefulSet's name can have at most 52 characters. */}}
{{- define "llmos.name" -}}
{{- $name := ternary .Release.Name (printf "%s-llmos" .Release.Name) (contains "llmos" .Release.Name) -}}
{{- if gt (len $name) 45 }}{{ fail "the release name is too long for the names of the server pods; use at most 39 characters" }}{{ end -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" $name) }}{{ fail (printf "the release name %q is not valid in the name of a Service; use only lowercase letters, digits and hyphens, and start with a letter" .Release.Name) }}{{ end -}}
{{- $name -}}
{{- end }}

{{- define "llmos.selector" -}}
app.kubernetes.io/name: llmos
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "llmos.labels" -}}
{{ include "llmos.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | replace "+" "_" | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "llmos.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default (.Chart.AppVersion | replace "+" "_") }}
{{- end }}

{{/* The DNS domain of the server pods. */}}
{{- define "llmos.serverDomain" -}}
{{ include "llmos.name" . }}-server.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "llmos.serverPods" -}}
{{- range $i := until (int .Values.server.replicas) }}{{ if $i }},{{ end }}{{ include "llmos.name" $ }}-server-{{ $i }}{{ end -}}
{{- end }}

{{- define "llmos.serverAddresses" -}}
{{- range $i, $pod := splitList "," (include "llmos.serverPods" .) }}{{ if $i }},{{ end }}{{ $pod }}.{{ include "llmos.serverDomain" $ }}:7300{{ end -}}
{{- end }}

{{/* The environment of both containers in a server pod. */}}
{{- define "llmos.serverEnv" -}}
- {name: LLMOS_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: LLMOS_DATA_DIR, value: /var/lib/llmos/server}
- {name: LLMOS_CLIENT_DIR, value: /tmp/client}
- {name: LLMOS_JOIN, value: {{ include "llmos.serverAddresses" . | quote }}}
- {name: RELEASE_SECRET, value: {{ include "llmos.name" . }}-join}
- {name: SERVER_PODS, value: {{ include "llmos.serverPods" . | quote }}}
- {name: NVIDIA_VISIBLE_DEVICES, value: void}
{{- end }}

{{/* The next two templates implement the "restricted" Pod Security Standard. The argument of the first is a user ID. */}}
{{- define "llmos.podSecurity" -}}
runAsNonRoot: true
runAsUser: {{ . }}
runAsGroup: {{ . }}
fsGroup: {{ . }}
fsGroupChangePolicy: OnRootMismatch
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "llmos.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}
