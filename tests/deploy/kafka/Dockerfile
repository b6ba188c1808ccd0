# Stands in for apache/kafka, of which Maven has only the jars.
FROM scratch
COPY libs /opt/kafka/libs
COPY kafka/opt /opt/kafka
