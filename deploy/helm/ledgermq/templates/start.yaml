apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "ledgermq.metadata" (list (dict "root" . "component" "start") (print .Values.namePrefix "ledgermq-start")) | nindent 2 }}
data:
  start.py: |
    {{- .Files.Get "files/start.py" | nindent 4 }}
  update.py: |
    {{- .Files.Get "files/update.py" | nindent 4 }}
