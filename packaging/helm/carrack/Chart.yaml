apiVersion: v2
name: carrack
description: A highly available certificate authority for service meshes
type: application
version: 0.7.0
appVersion: "0.7.0"
kubeVersion: ">=1.30.0-0"
