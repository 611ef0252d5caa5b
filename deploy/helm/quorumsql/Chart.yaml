apiVersion: v2
name: quorumsql
description: A proxy for MySQL and PostgreSQL whose nodes agree on their configuration
type: application
version: 0.12.0
appVersion: "0.12.0"
kubeVersion: ">=1.25.0-0"
