# One broker without a JVM. Clients on this machine use localhost:9092, and other services of this file use weir:19092.
services:
  weir:
    image: weir
    build:
      context: ../..
      args: [PGO=false]  # the shorter build
    pull_policy: never
    ports:
      - 127.0.0.1:9092:9092
      - 127.0.0.1:9404:9404
    environment:
      KAFKA_MEMORY_BUDGET_BYTES: 256MiB
      KAFKA_LISTENERS: HOST://:9092,SERVICES://:19092
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9092,SERVICES://weir:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,SERVICES:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: SERVICES
      KAFKA_HTTP_LISTENER: 0.0.0.0:9404
    # The budget, the socket buffers and room for the page cache. `weir plan` prints these sizes.
    mem_limit: 1536m
    stop_grace_period: 5m
    volumes:
      - data:/var/lib/weir

volumes:
  data:
