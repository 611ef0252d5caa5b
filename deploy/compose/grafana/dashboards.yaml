apiVersion: 1
providers:
  - {name: quorumsql, folder: quorumsql, type: file, options: {path: /dashboards}}
