# Scrapes a cluster of `capstan dev`. In this directory:
#   prometheus --config.file prometheus.yml --web.listen-address 127.0.0.1:9090
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # One job for each cluster, with its data nodes and its meta servers.
  - job_name: capstan
    static_configs:
      - targets: ["127.0.0.1:27000", "127.0.0.1:27001", "127.0.0.1:27002", "127.0.0.1:27003", "127.0.0.1:27004", "127.0.0.1:27005"]
      - targets: ["127.0.0.1:27050", "127.0.0.1:27051", "127.0.0.1:27052"]
