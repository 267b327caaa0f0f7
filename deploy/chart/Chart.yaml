apiVersion: v2
name: tenure
description: A fleet of consumers that share the partitions of a stream through etcd, with a monitor and lag-based autoscaling
type: application
version: 0.1.0
appVersion: 0.1.0
