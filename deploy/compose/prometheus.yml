global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [/rules/rules.yml]
scrape_configs:
  - job_name: quorumsql
    static_configs:
      - targets: ["node1:6070", "node2:6070", "node3:6070"]
