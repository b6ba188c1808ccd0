apiVersion: v2
name: weir
description: Kafka with bounded memory, as one standalone server or a cluster of combined nodes and brokers
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.25.0-0"
keywords: [kafka]
