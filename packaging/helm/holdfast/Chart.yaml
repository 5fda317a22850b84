apiVersion: v2
name: holdfast
description: PostgreSQL on local volumes, with quorum replication, failover and backups
type: application
version: 1.2.0
kubeVersion: ">=1.27.0-0"
