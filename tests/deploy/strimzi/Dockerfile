# Stands in for Strimzi's Kafka image. It has the same paths, user and programs, and scripts that were written for these tests.
ARG JAVA_IMAGE
ARG KAFKA_IMAGE
FROM ${KAFKA_IMAGE} AS kafka

FROM ${JAVA_IMAGE}
RUN apt-get update \
    && apt-get install --yes --no-install-recommends curl tini \
    && rm -rf /var/lib/apt/lists/*
COPY --from=kafka /opt/kafka /opt/kafka
COPY provider /opt/provider
COPY scripts/*.sh /opt/kafka/
# Kafka's own jars take precedence over other versions of the same libraries.
RUN cd /opt/kafka \
    && for jar in /opt/provider/*.jar; do name=${jar##*/}; ls libs/"${name%%-[0-9]*}"-[0-9]*.jar >/dev/null 2>&1 || cp "$jar" libs/; done \
    && mv kafka-server-start.sh bin/ \
    && cp probe.sh kafka_liveness.sh \
    && mv probe.sh kafka_readiness.sh
ENV KAFKA_HOME=/opt/kafka
WORKDIR /opt/kafka
USER 1001
