# Every value of the chart, for the tests.
image: registry.example.com/tocsin:0.2.0
secret: tocsin
secrets: {api: serving, beat: nodes, worker: serving, scaler: keda}
resources:
  api: {limits: {cpu: 1, memory: 512Mi}}
  worker: {limits: {cpu: 2}}
settings:
  TOCSIN_BODY_LIMIT: 1048576
  TOCSIN_TRACES_RATIO: 0.5
  TOCSIN_OIDC_ROLES: {developers: "web:editor"}
  TOCSIN_LOG: json
policy:
  quotas: {default: {runsAtOnce: 500}}
replicas: {api: 3, beat: 1}
pools:
  default: {min: 1, max: 40, slots: 200, drainSeconds: 3600, memory: 1Gi}
  fixed: {min: 3, max: 3}
  flows:
    min: 0
    slots: 100
    settings: {TOCSIN_WORKFLOWS: shop.workflows}
    image: registry.example.com/shop:7
    secret: shop
    resources: {requests: {cpu: 1}}
    volumes: [{name: models, emptyDir: {}}]
    volumeMounts: [{name: models, mountPath: /models}]
    pod: {nodeSelector: {gpu: "yes"}}
    podLabels: {team: shop}
    podAnnotations: {example.com/code: shop}
databases: [SHARD_0, SHARD_1]
ingress: {host: tocsin.example.com, className: public, tlsSecret: tocsin-tls, annotations: {example.com/timeout: "75"}}
monitoring: true
alerts: true
monitoringLabels: {release: prometheus}
volumes: [{name: authority, configMap: {name: authority}}]
volumeMounts: [{name: authority, mountPath: /etc/authority, readOnly: true}]
podLabels: {team: platform, app.kubernetes.io/name: other}
podAnnotations: {example.com/logs: json}
networkPolicy:
  - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress}}
pod:
  imagePullSecrets: [{name: registry}]
  nodeSelector: {disk: ssd}
extraObjects:
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: "{{ .Release.Name }}-extra"}}
