# `tocsin help kubernetes` explains these values, with examples.

# Required: an image that has the command `tocsin`, with its tag.
image: ""
# A program that starts each command, such as [ddtrace-run]; a pool can have its own. The image's ENTRYPOINT is not used.
entrypoint: []
# An existing Secret whose keys are settings of all processes, such as TOCSIN_DATABASE_URL, TOCSIN_BROKER_URL and
# TOCSIN_SECRET_KEY. Required unless each role has its own.
secret: ""
# A further Secret for each role; its keys replace those of `secret`.
secrets:
  api: ""
  beat: ""
  worker: ""
  # Default: that of beat.
  migration: ""
  # Contains the keys in `databases`. Default: that of worker, or else `secret`.
  scaler: ""

# Other settings of all processes (`tocsin help settings`).
settings: {}
# Content of the operator's policy file (TOCSIN_POLICY_FILE).
policy: {}

replicas:
  api: 2
  beat: 2

# Requests and limits of the containers of each role, init containers included.
resources:
  api: {requests: {cpu: 100m, memory: 192Mi}}
  beat: {requests: {cpu: 100m, memory: 128Mi}}
  worker: {requests: {cpu: 250m, memory: 320Mi}}
  migration: {requests: {cpu: 100m, memory: 128Mi}}

# Workers of each pool. If max exceeds min, KEDA scales the pool.
pools:
  default:
    min: 2
    max: 10
    # Concurrent runs of one worker.
    slots: 2000
    # Time that runs have to finish when their worker stops; longer than the longest job of the pool.
    drainSeconds: 300
    # Memory request and limit, such as 1Gi.
    memory: ""
    # Settings of this pool alone.
    settings: {}
    # Image of this pool, such as one with workflow code. Default: `image`.
    image: ""
    # A further Secret; its keys replace those of the others.
    secret: ""
    # Namespaces in which this pool creates Kubernetes Jobs; it gets a service account, and a Role in each.
    namespaces: []
    # KEDA's cron trigger, which starts workers before a burst; its `timezone` is UTC by default.
    # cron: {start: "55 * * * *", end: "5 * * * *", desiredReplicas: 8}
    # A pool can also add to resources.worker (as `resources`), volumes, volumeMounts, pod, podLabels and podAnnotations.

# Keys of the Secret with the URL of each database, for KEDA.
databases: [TOCSIN_DATABASE_URL]

# An Ingress for the API and the console, if host is set.
ingress:
  host: ""
  className: ""
  # Secret with the certificate.
  tlsSecret: ""
  annotations: {}

# Create a PodMonitor for the Prometheus operator.
monitoring: false
# Create a PrometheusRule with tocsin's alerts.
alerts: false
# Labels of both, by which your Prometheus selects them.
monitoringLabels: {}
# Peers that may connect, as `from` of a NetworkPolicy; empty: no policy.
networkPolicy: []
# Merged into the specification of every pod: nodeSelector, tolerations, imagePullSecrets, …
pod: {}
podLabels: {}
podAnnotations: {}
# Volumes of every pod, and their mounts in every container. The names tmp and policy are taken.
volumes: []
volumeMounts: []
# Prefix of the objects' names, with at most 30 characters. Default: derived from the release's name.
fullnameOverride: ""
# Further objects, as YAML or as templates.
extraObjects: []
