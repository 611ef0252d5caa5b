# A lab on one machine: docker compose up --wait. See docs/start/containers.md.
# Its passwords are public and its admin ports have no TLS, so all ports are published on 127.0.0.1 only.
name: quorumsql-lab

x-node-environment: &node-environment
  QUORUMSQL_NODE__THREADS: "2"
  QUORUMSQL_LISTEN__PEER: 0.0.0.0:6035
  QUORUMSQL_LISTEN__ADMIN_MYSQL: 0.0.0.0:6032
  QUORUMSQL_LISTEN__ADMIN_PGSQL: 0.0.0.0:6132
  QUORUMSQL_LISTEN__WEB: 0.0.0.0:6080
  QUORUMSQL_LISTEN__ALLOW_INSECURE: "true"
  QUORUMSQL_CLUSTER__SEEDS: node1:6035;node2:6035;node3:6035
  QUORUMSQL_CLUSTER__SECRET_FILE: /lab/cluster-secret
  QUORUMSQL_CLUSTER__ADMIN_PASSWORD_FILE: /lab/admin-password
  QUORUMSQL_DRAIN__INITIAL_WAIT: 2s
  QUORUMSQL_DRAIN__IDLE_SPREAD: 3s
  QUORUMSQL_DRAIN__TRANSACTIONS: 10s

x-quorumsql: &quorumsql
  image: quorumsql-lab
  pull_policy: never
  read_only: true
  cap_drop: [ALL]

x-node: &node
  <<: *quorumsql
  tmpfs: [/tmp]
  # The three times of the drain, and 15 s for what follows them.
  stop_grace_period: 30s

x-mariadb: &mariadb
  image: mariadb:10.11
  user: mysql
  healthcheck:
    test: [CMD, mariadb, --no-defaults, -h127.0.0.1, -umonitor, -pmonitor, -e, SELECT 1]
    interval: 2s
    start_period: 2m

x-postgres: &postgres
  image: postgres:15
  user: postgres
  healthcheck:
    test: [CMD, pg_isready, -h, 127.0.0.1]
    interval: 2s
    start_period: 2m

services:
  node1:
    <<: *node
    build: {context: ../.., dockerfile: deploy/container/Containerfile}
    hostname: node1
    environment: {<<: *node-environment, QUORUMSQL_CLUSTER__ADVERTISE: "node1:6035"}
    volumes: ["./:/lab:ro", "node1:/var/lib/quorumsql"]
  node2:
    <<: *node
    hostname: node2
    environment: {<<: *node-environment, QUORUMSQL_CLUSTER__ADVERTISE: "node2:6035"}
    volumes: ["./:/lab:ro", "node2:/var/lib/quorumsql"]
  node3:
    <<: *node
    hostname: node3
    environment: {<<: *node-environment, QUORUMSQL_CLUSTER__ADVERTISE: "node3:6035"}
    volumes: ["./:/lab:ro", "node3:/var/lib/quorumsql"]

  # Runs once at each `up`. It shares the network of node1, because `admin` logs in from loopback only.
  configure:
    <<: *quorumsql
    network_mode: service:node1
    command: [ctl, --password-file, /lab/admin-password, apply, -f, /lab/config.yaml]
    volumes: ["./:/lab:ro"]
    healthcheck: {disable: true}
    restart: on-failure:5
    depends_on:
      node1: {condition: service_healthy}
      node2: {condition: service_healthy}
      node3: {condition: service_healthy}
      mariadb1: {condition: service_healthy}
      mariadb2: {condition: service_healthy}
      postgres1: {condition: service_healthy}
      postgres2: {condition: service_healthy}
      toxiproxy: {condition: service_started}

  haproxy:
    image: haproxy:2.6
    entrypoint: [haproxy, -W, -db, -f, /lab/haproxy.cfg]
    volumes: ["./:/lab:ro"]
    # Its own stop signal would wait for all clients.
    stop_signal: SIGTERM
    ports:
      - 127.0.0.1:6033:6033
      - 127.0.0.1:6133:6133
      - 127.0.0.1:6032:6032
      - 127.0.0.1:6132:6132
      - 127.0.0.1:6080:6080
    depends_on:
      configure: {condition: service_completed_successfully}

  mariadb1:
    <<: *mariadb
    entrypoint: [bash, /lab/mariadb.sh, "1"]
    volumes: ["./:/lab:ro", "mariadb1:/var/lib/mysql"]
  mariadb2:
    <<: *mariadb
    entrypoint: [bash, /lab/mariadb.sh, "2", mariadb1]
    volumes: ["./:/lab:ro", "mariadb2:/var/lib/mysql"]
    depends_on:
      mariadb1: {condition: service_healthy}

  postgres1:
    <<: *postgres
    entrypoint: [bash, /lab/postgres.sh]
    volumes: ["./:/lab:ro", "postgres1:/var/lib/postgresql/data"]
  postgres2:
    <<: *postgres
    entrypoint: [bash, /lab/postgres.sh, postgres1]
    volumes: ["./:/lab:ro", "postgres2:/var/lib/postgresql/data"]
    depends_on:
      postgres1: {condition: service_healthy}

  # Between the nodes and the databases.
  toxiproxy:
    build:
      dockerfile_inline: |
        FROM golang:1.27 AS build
        RUN CGO_ENABLED=0 go install github.com/Shopify/toxiproxy/v2/cmd/server@v2.12.0
        FROM debian:12-slim
        COPY --from=build /go/bin/server /usr/local/bin/toxiproxy
    user: nobody
    entrypoint: [toxiproxy, -host, 0.0.0.0, -config, /lab/toxiproxy.json]
    volumes: ["./:/lab:ro"]
    ports: ["127.0.0.1:8474:8474"]

  prometheus:
    image: prom/prometheus:v3.5.0
    user: nobody
    entrypoint: [prometheus, --config.file=/lab/prometheus.yml, --storage.tsdb.path=/prometheus]
    volumes: ["./:/lab:ro", "../helm/quorumsql/files:/rules:ro", "prometheus:/prometheus"]
    ports: ["127.0.0.1:9090:9090"]

  grafana:
    image: grafana/grafana:12.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
    volumes:
      - ./grafana/datasource.yaml:/etc/grafana/provisioning/datasources/lab.yaml:ro
      - ./grafana/dashboards.yaml:/etc/grafana/provisioning/dashboards/lab.yaml:ro
      - ../grafana:/dashboards:ro
    ports: ["127.0.0.1:3000:3000"]

volumes:
  node1:
  node2:
  node3:
  mariadb1:
  mariadb2:
  postgres1:
  postgres2:
  prometheus:
