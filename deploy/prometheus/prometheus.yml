# Scrapes the cluster that `ledgermq start` runs on this machine. `ledgermq init` writes the job for its
# cluster. For docs/by-hand.md, use the targets at the end of this file.
global:
  scrape_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: ledgermq
    static_configs:
      - targets:
          - 127.0.0.1:9878 # the name server
          - 127.0.0.1:8083 # mqproxy
          - 127.0.0.1:30913 # n0
          - 127.0.0.1:30923 # n1
          - 127.0.0.1:30933 # n2
      # - targets: [192.168.0.11:5557, 192.168.0.12:5557, 192.168.0.13:5557] # brokers
      # - targets: [192.168.0.11:5558, 192.168.0.12:5558, 192.168.0.13:5558] # name servers
      # - targets: [192.168.0.11:5559, 192.168.0.12:5559] # mqproxy
