apiVersion: v2
name: meridian
description: A distributed transactional store with a key-value and a PostgreSQL interface
type: application
version: 0.1.52
appVersion: 0.1.52
# For gRPC probes.
kubeVersion: ">=1.27.0-0"
