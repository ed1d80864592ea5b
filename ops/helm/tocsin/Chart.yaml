apiVersion: v2
name: tocsin
description: "Experimental: API, nodes and workers of tocsin. PostgreSQL and a broker are not included."
type: application
version: 0.7.0
appVersion: "0.7.0"
kubeVersion: ">=1.27.0-0"
