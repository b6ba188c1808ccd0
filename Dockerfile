# See docs/guide/deploy.md.
ARG KAFKA_IMAGE=apache/kafka:4.4.0

FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked --package weir && strip target/release/weir

FROM debian:bookworm-slim AS base
# Root certificates for remote stores and OAuth; MIT Kerberos is loaded only for GSSAPI. The user's id is that of the
# apache/kafka image, so that its volumes stay writable. A new volume gets the owner of its mount point, so the data
# directories of Kafka's images exist. Group 0 may write to them, because OpenShift runs an arbitrary user id in that group.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates libgssapi-krb5-2 \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 1000 --home-dir /var/lib/weir weir \
    && install -d -o weir -g 0 -m 775 /var/lib/weir /var/lib/kafka /var/lib/kafka/data \
        /bitnami /bitnami/kafka /bitnami/kafka/data /tmp/kraft-combined-logs /tmp/kafka-logs
COPY --from=build /src/target/release/weir /src/packaging/entrypoint.sh /src/packaging/healthcheck.sh /usr/local/bin/
USER 1000
WORKDIR /var/lib/weir
VOLUME /var/lib/weir
EXPOSE 9092 9404
# The start period allows for a long recovery, and ends with the first check that passes.
HEALTHCHECK --interval=10s --timeout=10s --retries=6 --start-period=1h CMD ["healthcheck.sh"]
ENTRYPOINT ["entrypoint.sh"]

FROM ${KAFKA_IMAGE} AS kafka

# --target jvm: for combined nodes and storage plug-ins.
FROM base AS jvm
USER 0
RUN apt-get update \
    && apt-get install --yes --no-install-recommends openjdk-17-jre-headless \
    && rm -rf /var/lib/apt/lists/*
COPY --from=kafka /opt/kafka/libs /opt/kafka/libs
COPY --from=kafka /opt/kafka/LICENSE /opt/kafka/NOTICE /opt/kafka/
ENV KAFKA_HOME=/opt/kafka
USER 1000

# The default target has no JVM.
FROM base
