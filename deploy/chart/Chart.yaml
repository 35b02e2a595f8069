apiVersion: v2
name: minato
description: Replaces kube-proxy, CoreDNS, MetalLB and an ingress controller with one image
version: 0.1.0 # identifies no release; `make release` writes the real version
kubeVersion: ">=1.29.0-0"
