# Targets and alert rules of the Prometheus in compose.yaml.
global:
  scrape_interval: 10s
rule_files: [/etc/tocsin/alerts.yml]
scrape_configs:
  - job_name: tocsin
    static_configs:
      - targets: [node-1:9464, node-2:9464, worker:9464, worker-docker:9464, api:7420]
  - job_name: rabbitmq
    static_configs:
      - targets: [rabbitmq:15692]
  - job_name: prometheus
    static_configs:
      - targets: [127.0.0.1:9090]
