{{- /*
Empty nodes wait until this job founds their cluster. It does that once for each shard, and notes it in an annotation of the
shard's ConfigMap, which outlives the volumes and which Helm and Argo CD leave alone. It is not a hook, because `--wait`
runs hooks only once the pods are ready.
*/ -}}
{{- define "ironkv.found" -}}
founded() { # GET prints whether the ConfigMap of $2 has the annotation, and PATCH sets it
  python3 -c '
import json, os, ssl, sys, urllib.request
method, name = sys.argv[1:]
account = "/var/run/secrets/kubernetes.io/serviceaccount/"
host = os.environ["KUBERNETES_SERVICE_HOST"]
server = ("[%s]:" if ":" in host else "%s:") % host + os.environ["KUBERNETES_SERVICE_PORT"]
request = urllib.request.Request(
    f"https://{server}/api/v1/namespaces/{{ .Release.Namespace }}/configmaps/{name}-members",
    json.dumps({"metadata": {"annotations": {"ironkv/founded": "true"} } }).encode() if method == "PATCH" else None,
    {"Authorization": "Bearer " + open(account + "token").read(), "Content-Type": "application/merge-patch+json"},
    method=method,
)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.load_verify_locations(account + "ca.crt")
direct = urllib.request.ProxyHandler({})  # Python ignores ranges in NO_PROXY, and would use HTTPS_PROXY
answer = urllib.request.build_opener(direct, urllib.request.HTTPSHandler(context=context)).open(request, timeout=30)
print(json.load(answer)["metadata"].get("annotations", {}).get("ironkv/founded", "false"))' "$@"
}
has_leader() { case $(ask members --json) in *'"role": "leader"'*) ;; *) return 1 ;; esac; }
first={{ include "ironkv.fullname" . }}
for name in $first {{ include "ironkv.furtherShards" . | fromJsonArray | join " " }}; do
  is_founded=$(founded GET "$name")
  if [ "$is_founded" = true ]; then continue; fi
  {{- if not .Values.restore.from }}
  service=$name-0.$name-nodes.{{ .Release.Namespace }}.svc
  until has_leader; do
    {{- with .Values.archive.url }}
    # The nodes have no credentials with which they could check the archive themselves.
    if [ "$name" = "$first" ] && ! python3 -m ironkv.modules.archive.store.presence {{ squote . }}; then sleep 5; continue; fi
    {{- end }}
    if ask members found; then break; fi
    sleep 5
  done
  {{- end }}
  founded PATCH "$name"
done
{{- end -}}

{{- $name := include "ironkv.fullname" . | trunc 42 | trimSuffix "-" -}}
{{- $account := .Values.archive.serviceAccountName | default (print $name "-found") -}}
{{- $pod := include "ironkv.scriptPod" (list . (include "ironkv.found" .) (include "ironkv.clientSecret" (list . "password"))) | fromYaml -}}
{{- $_ := set $pod.metadata "labels" (include "ironkv.jobLabels" (list . "found") | fromYaml) -}}
{{- $_ := set $pod.spec "serviceAccountName" $account -}}
{{- $_ := set $pod.spec "automountServiceAccountToken" true -}}
{{- if .Values.archive.url -}}
{{- $script := first $pod.spec.containers -}}
{{- $archive := include "ironkv.archiveContainer" . | fromYaml -}}
{{- $_ := set $script "env" (concat $script.env $archive.env) -}}
{{- with $archive.envFrom }}{{ $_ := set $script "envFrom" . }}{{ end -}}
{{- end -}}
{{- if not .Values.archive.serviceAccountName }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
---
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-found
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, patch]
    resourceNames:
      {{- range prepend (include "ironkv.furtherShards" . | fromJsonArray) (include "ironkv.fullname" .) }}
      - {{ . }}-members
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-found
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-found}
subjects: [{kind: ServiceAccount, name: {{ $account }}, namespace: {{ .Release.Namespace }}}]
---
apiVersion: batch/v1
kind: Job
metadata:
  # The pod of a job cannot change, so another pod needs another name.
  name: {{ $name }}-found-{{ toYaml $pod | sha256sum | trunc 6 }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ironkv.labels" . | nindent 4 }}
    ironkv/job: found
spec:
  backoffLimit: 10
  template: {{- toYaml $pod | nindent 4 }}
