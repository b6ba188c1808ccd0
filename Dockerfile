# See docs/guide/containers.md.
ARG KAFKA_IMAGE=apache/kafka:4.4.0

FROM maven:3.10-eclipse-temurin-25 AS agent
COPY agent /agent
RUN mvn --quiet --batch-mode --file /agent package

FROM rust:1.100-bookworm AS build
# The profile-guided build trains weir with Kafka's Java clients. PGO=false makes the optimized build, in less than half of the time.
ARG PGO=true
RUN [ "$PGO" = false ] || { apt-get update && apt-get install --yes --no-install-recommends default-jdk-headless maven \
    && rustup component add llvm-tools; }
WORKDIR /src
COPY . .
COPY --from=agent /agent/target/weir-agent.jar /tmp/
RUN if [ "$PGO" = false ]; then cargo build --release --locked --package weir && strip target/release/weir; \
    else bash packaging/build.sh --native --pgo --only tarball --agent /tmp/weir-agent.jar \
    && mkdir -p target/release && strip -o target/release/weir target/pgo/*/release/weir; fi

# The stages that install packages do not hold weir, so a new version of weir reuses their layers.
FROM debian:bookworm-slim AS system
# Root certificates for remote stores and OAuth; MIT Kerberos is loaded only for GSSAPI. The user's id is that of the
# apache/kafka image, so that its volumes stay writable. A new volume gets the owner and mode of its mount point, so the data
# directories of Kafka's images exist. Every user may write to them, because a container may run with any user and group id.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates libgssapi-krb5-2 \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 1000 --home-dir /var/lib/weir weir \
    && install -d -o weir -g 0 -m 1777 /var/lib/weir /var/lib/kafka /var/lib/kafka/data \
        /bitnami /bitnami/kafka /bitnami/kafka/data /tmp/kraft-combined-logs /tmp/kafka-logs
WORKDIR /var/lib/weir

FROM system AS java
# Commands that were written for apache/kafka use its nc, pgrep and BusyBox, its user's name and home, and paths relative to /.
# Its sh also accepts more than Debian's does, such as `echo -e` and variables with a dash in their name.
# The JRE's package fails without a directory for its man pages.
RUN mkdir -p /usr/share/man/man1 \
    && apt-get update \
    && apt-get install --yes --no-install-recommends openjdk-17-jre-headless busybox netcat-openbsd procps \
    && rm -rf /var/lib/apt/lists/* \
    && for it in ifconfig ip less netstat nslookup ping telnet unzip vi wget; do ln -s /bin/busybox "/usr/bin/$it" || exit; done \
    && useradd --non-unique --uid 1000 --gid weir --home-dir /var/lib/weir appuser \
    && groupadd --non-unique --gid 1000 appuser \
    && install -d -o weir -g 0 -m 775 /etc/kafka /etc/kafka/secrets /home/appuser /mnt/shared/config /opt/kafka \
    && ln -s /etc/kafka/docker/cacert_entrypoint.sh /__cacert_entrypoint.sh \
    && ln -s /opt /var/lib/weir/opt \
    && chown --no-dereference weir /var/lib/weir/opt \
    && ln -sf bash /bin/sh

FROM system AS base
# Without --chmod, the scripts would keep the modes that the umask gave the clone.
COPY --from=build --chmod=755 /src/target/release/weir /src/packaging/entrypoint.sh /src/packaging/healthcheck.sh /usr/local/bin/
# Images with a JVM, such as the one for Strimzi, copy the agent from here.
COPY --from=agent /agent/target/weir-agent.jar /usr/share/weir/
USER 1000
VOLUME /var/lib/weir
EXPOSE 9092 9404
# A user's own health check inherits the start period, and fails only after it.
HEALTHCHECK --interval=10s --timeout=10s --retries=6 --start-period=2m CMD ["healthcheck.sh"]
ENTRYPOINT ["entrypoint.sh"]

FROM ${KAFKA_IMAGE} AS kafka

# --target jvm: a replacement for apache/kafka, and the image for combined nodes and storage plug-ins.
FROM java AS jvm
COPY --from=kafka /opt/kafka/libs /opt/kafka/libs
COPY --from=kafka /opt/kafka/LICENSE /opt/kafka/NOTICE /opt/kafka/
COPY --from=kafka /opt/kafka/bin /opt/kafka/bin
COPY --from=kafka --chown=1000:0 /opt/kafka/config /opt/kafka/config
COPY --from=build --chmod=755 /src/target/release/weir /src/packaging/entrypoint.sh /src/packaging/healthcheck.sh /usr/local/bin/
COPY --from=build --chmod=755 /src/packaging/kafka-image /etc/kafka/docker
RUN /etc/kafka/docker/install.sh
COPY --from=agent /agent/target/weir-agent.jar /usr/share/weir/
# Commands that were written for Bitnami's image name the tools without their directory.
ENV KAFKA_HOME=/opt/kafka PATH=$PATH:/opt/kafka/bin
USER 1000
VOLUME /var/lib/weir
EXPOSE 9092 9404
HEALTHCHECK --interval=10s --timeout=10s --retries=6 --start-period=2m CMD ["/etc/kafka/docker/healthcheck.sh"]
ENTRYPOINT ["entrypoint.sh"]

# The default target has no JVM.
FROM base
