# Three combined nodes. On each, weir is the broker and runs Kafka's controller as a child process.
# Clients on this machine use localhost:9092 to 9094, and other services of this file use weir-1:19092 to weir-3:19092.
x-node: &node
  image: weir:jvm
  pull_policy: never
  # The budget, the controller's JVM, the socket buffers and room for the page cache. `weir plan` prints these sizes.
  mem_limit: 2g
  stop_grace_period: 5m

x-environment: &environment
  KAFKA_MEMORY_BUDGET_BYTES: 256MiB
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@weir-1:19093,2@weir-2:19093,3@weir-3:19093
  KAFKA_LISTENERS: HOST://:9092,SERVICES://:19092,CONTROLLER://:19093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,SERVICES:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME: SERVICES
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_DEFAULT_REPLICATION_FACTOR: 3
  KAFKA_MIN_INSYNC_REPLICAS: 2

services:
  weir-1:
    <<: *node
    build:
      context: ../..
      target: jvm
      args: [PGO=false]  # the shorter build
    environment:
      <<: *environment
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9092,SERVICES://weir-1:19092
    ports: ["127.0.0.1:9092:9092"]
    volumes: ["data-1:/var/lib/weir"]

  weir-2:
    <<: *node
    environment:
      <<: *environment
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9093,SERVICES://weir-2:19092
    ports: ["127.0.0.1:9093:9092"]
    volumes: ["data-2:/var/lib/weir"]

  weir-3:
    <<: *node
    environment:
      <<: *environment
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9094,SERVICES://weir-3:19092
    ports: ["127.0.0.1:9094:9092"]
    volumes: ["data-3:/var/lib/weir"]

volumes:
  data-1:
  data-2:
  data-3:
