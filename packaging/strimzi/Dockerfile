# Adds weir to the Kafka image of a Strimzi release. See docs/guide/strimzi.md.
ARG STRIMZI_IMAGE
ARG WEIR_IMAGE=weir

FROM ${WEIR_IMAGE} AS weir

FROM ${STRIMZI_IMAGE}
USER 0
COPY --from=weir /usr/local/bin/weir /usr/local/bin/weir
COPY --from=weir /usr/share/weir/weir-agent.jar /usr/share/weir/
COPY --chmod=755 *.sh *.awk /opt/weir/
RUN /opt/weir/install.sh
USER 1001
