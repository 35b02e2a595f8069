# The Debian package. scripts/pack sets the variables, and runs nfpm in this folder.
name: minato
arch: ${ARCH}
version: ${VERSION}
version_schema: none
section: net
priority: optional
maintainer: ${MAINTAINER}
license: Apache-2.0
description: |-
  Kubernetes Service layer in one program
  minato does the work of kube-proxy, CoreDNS, MetalLB and an ingress
  controller, runs a complete cluster on one machine, and explains where a
  connection goes.
depends:
  - containerd (>= 1.6) | containerd.io (>= 1.6)
  - runc | containerd.io
recommends:
  - ca-certificates
contents:
  - {src: "${PROGRAM}", dst: /usr/bin/minato, expand: true, file_info: {mode: 0755}}
  - {src: minato, dst: /usr/bin/kubectl-minato, type: symlink}
  - {src: minato, dst: /usr/bin/kubectl_complete-minato, type: symlink}
  - {src: clusters, dst: /usr/libexec/minato/clusters, file_info: {mode: 0755}}
  - {src: minato.service, dst: /usr/lib/systemd/system/minato.service, file_info: {mode: 0644}}
  - {src: ../../LICENSE, dst: /usr/share/doc/minato/copyright, file_info: {mode: 0644}}
  - {src: "${LICENSES}", dst: /usr/share/doc/minato/licenses, type: tree, expand: true}
scripts:
  postinstall: reload
  preremove: prerm
  postremove: reload
