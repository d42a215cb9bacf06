{{/* These checks refuse changes that would cost the cluster its majority. They print nothing, so the manifests never depend
on the cluster. Under "helm template" and Argo CD, lookup finds nothing, and they pass. */}}

{{/* Refuses a number of members other than the one in the volumes, which outlive an uninstallation. A restore passes,
because it begins by deleting the StatefulSet and the volumes. */}}
{{- define "fencelock.checkMembers" -}}
  {{- $name := include "fencelock.name" . -}}
  {{- $wanted := toString .Values.members -}}
  {{- $claims := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "volumeClaimTemplates" list -}}
  {{- /* The schema allows at most five members. */ -}}
  {{- range until 5 -}}
    {{- $claims = lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) | append $claims -}}
  {{- end -}}

  {{- range $claims -}}
    {{- $found := dig "metadata" "annotations" "fencelock/members" $wanted . -}}
    {{- if ne $found $wanted -}}
      {{- fail (print "members cannot change from " $found " to " $wanted ", because the volumes data-" $name "-* record the membership. "
        "Set it back to " $found ", or follow \"Restore a snapshot\" in docs/operations/kubernetes-operations.md with the new number.") -}}
    {{- end -}}
  {{- end -}}
{{- end }}

{{/* Refuses to restart a ready member while another is away. Kubernetes replaces the pods from the last to the first, and
looks neither at those that it has yet to reach nor at the disruption budget. The argument is a list of the context and the
checksum of the new pods. */}}
{{- define "fencelock.checkRestart" -}}
  {{- $ := first . -}}
  {{- $checksum := last . -}}
  {{- $name := include "fencelock.name" $ -}}
  {{- $set := lookup "apps/v1" "StatefulSet" $.Release.Namespace $name -}}
  {{- $current := dig "status" "currentRevision" "" $set -}}
  {{- $ordinals := until (int $.Values.members) -}}

  {{- $restarted := list -}}
  {{- $away := list -}}
  {{- range $ordinals -}}
    {{- $podName := printf "%s-%d" $name . -}}
    {{- $pod := lookup "v1" "Pod" $.Release.Namespace $podName -}}
    {{- if include "fencelock.ready" $pod -}}
      {{- if ne $checksum (dig "metadata" "annotations" "fencelock/checksum" "" $pod) -}}
        {{- $restarted = append $restarted $podName -}}
      {{- end -}}
    {{- else -}}
      {{- /* A bad image stops its rollout at the last pod. The repair is safe, because it replaces that pod first. */ -}}
      {{- $revision := dig "metadata" "labels" "controller-revision-hash" $current $pod -}}
      {{- if or (eq $revision $current) (ne . (last $ordinals)) -}}
        {{- $away = append $away $podName -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}

  {{- $changed := ne $checksum (dig "spec" "template" "metadata" "annotations" "fencelock/checksum" "" $set) -}}
  {{- /* A pod that restarts during a restore stays unready until an upgrade removes the init container. */ -}}
  {{- $restoring := dig "spec" "template" "spec" "initContainers" list $set -}}
  {{- if and $changed $restarted $away (not $restoring) (not $.Values.upgradeWhileUnready) -}}
    {{- fail (print "this upgrade would restart the members while some are not ready (" (join ", " $away) "), so the cluster could lose "
      "its majority. Wait until all are ready, or leave the image and the pods' other settings as they are. "
      "To go ahead anyway, add --set upgradeWhileUnready=true. If most members are not ready, follow "
      "\"Restart all members at once\" in docs/operations/kubernetes-operations.md instead.") -}}
  {{- end -}}
{{- end }}

{{/* Not empty if the given pod exists, is ready, and is not being deleted. */}}
{{- define "fencelock.ready" -}}
  {{- range dig "status" "conditions" list . -}}
    {{- if and (eq .type "Ready") (eq .status "True") (not $.metadata.deletionTimestamp) -}}
      true
    {{- end -}}
  {{- end -}}
{{- end }}
