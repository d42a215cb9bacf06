apiVersion: v2
name: fencelock
description: A lock service with fencing tokens
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.30.0-0"
