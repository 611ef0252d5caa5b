# See docs/start/containers.md.
# As a subchart, it can be turned off with `condition: quorumsql.enabled` in the parent's Chart.yaml.

image:
  # Where you have pushed the image of deploy/container/Containerfile. Required.
  repository: ""
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Replace "quorumsql" in the objects' names, or the whole name. Set them only at the installation,
# because the volumes and the nodes' addresses have that name.
nameOverride: ""
fullnameOverride: ""

# 3 or 5. To lower it, follow the steps in the manual. Never use `kubectl scale` to change it.
replicas: 3
# Workers for client traffic; 0 = one for each core that the pod may use.
threads: 2

# Servers, users and rules, in the format of `quorumsql ctl apply`. No pod is ready before they are in force.
# Write them here, or give a file with `--set-file config=config.yaml`.
# Here, a text that looks like a number or a boolean needs quotes, such as "012345" or "no".
config: null
#  mysql_servers: [{hostgroup_id: 10, hostname: db1}]
#  mysql_users: [{username: app, password: "secret", default_hostgroup: 10}]
# In place of `config`: a Secret of yours with the key config.yaml. After you change it, `helm test` waits
# until the change is in force.
existingConfigSecret: ""
# An empty list in the configuration removes a table's last rows. For these four tables, it does so only if
# they are named here: mysql_servers, mysql_users, pgsql_servers, pgsql_users. Later upgrades reuse the
# value, so clear it afterwards, with --set-json 'allowEmpty=[]'.
allowEmpty: []
# Helm waits until the configuration is in force, and fails if it is refused. The check is a hook that
# reads the pods' logs, with a Role for that. An injected sidecar, as of a service mesh, keeps the hook's pod
# from completing: turn the injection off in podAnnotations, which that pod gets too, or turn this off.
# While it is off, only the alert config_refused tells you of a refusal.
checkConfig: true

# When most volumes are lost: at its next start, this pod becomes the only member of a new cluster.
# `cluster` is the id of the old cluster. Follow the steps in the manual, and clear both values afterwards,
# also if you abandon the attempt.
recover:
  pod: ""
  cluster: ""

# A Secret with the keys cluster-secret (32 or more random characters) and admin-password.
# Empty: the chart generates one. Set it if you install with `helm template`, as Argo CD does.
existingSecret: ""

# The phases of a graceful stop. The grace period of the pods is their sum plus 15 s.
drain:
  initialWaitSeconds: 5
  idleSpreadSeconds: 10
  transactionsSeconds: 30

storage:
  size: 2Gi
  # Empty: the default class. It must honour fsync.
  className: ""

service:
  type: ClusterIP
  annotations: {}
  mysqlPort: 3306
  pgsqlPort: 5432
  # The Service's port for MCP, such as 6071. null: MCP listens only inside the pods.
  mcpPort: null
  # Names or addresses for the built-in certificate beside the Service's own, such as that of a load balancer.
  extraNames: []

# No two pods on one Kubernetes node. Turn it off only for a trial.
spreadOverHosts: true
clusterDomain: cluster.local

resources:
  requests: {cpu: 500m, memory: 512Mi}
# Of the containers that apply and check the configuration.
configureResources:
  requests: {cpu: 10m, memory: 32Mi}
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []

# The nodes' service account, as for a cloud's logins.
serviceAccount:
  # null: the chart creates the account if it has annotations.
  create: null
  # Empty: the name of the StatefulSet if the chart creates the account, or else the namespace's default.
  name: ""
  annotations: {}
  # Mounts a token for the Kubernetes API, which the nodes themselves do not use.
  automount: false

# Both are laid over settings that meet the policy `restricted`. Choose the user at the installation,
# because only the owner can open a node's data. On OpenShift, which assigns the ids, set all three to "".
podSecurityContext:
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
# Of every container.
securityContext: {}

# Both objects need the Prometheus Operator. Its Prometheus usually selects them by a label, such as {release: monitoring}.
# The series get the job quorumsql/NAMESPACE/RELEASE, so several releases can share a Prometheus. Without the
# operator, scrape the port `health` of the Service NAME-nodes, with server_name set to localhost.
serviceMonitor:
  enabled: false
  labels: {}
  # Required: a Secret with the keys username and password of a stats account, and the key ca.crt.
  secret: ""
  # Takes ca.crt from this Secret instead, such as the one that cert-manager keeps for your own certificate.
  caSecret: ""
  # A name in the certificate of every pod. The built-in certificates all have localhost.
  serverName: localhost
  # Stopped writes then page within 30 s.
  interval: 5s
prometheusRule:
  enabled: false
  labels: {}
  # Where you have published docs/reference/alerts.md. Empty: the alerts link to the copy in the package.
  runbookUrl: ""

# Further keys of the node's configuration file, such as {name: QUORUMSQL_LOG__LEVEL, value: debug}.
extraEnv: []
# For the programs of the scheduler, or for your own certificate. Name its two files in extraEnv, as
# QUORUMSQL_TLS__SERVER_CERT and QUORUMSQL_TLS__SERVER_KEY. A renewed certificate needs no restart.
extraVolumes: []
extraVolumeMounts: []
