---
{apiVersion: v1, kind: Namespace, metadata: {name: unready}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: own, namespace: unready}}
---
{apiVersion: v1, kind: Pod, metadata: {name: lost, namespace: unready, labels: {app: lost}},
  spec: {serviceAccountName: own, terminationGracePeriodSeconds: 0, containers: [{name: main, image: busybox, imagePullPolicy: Never,
    command: [httpd, -f], readinessProbe: {httpGet: {path: /ready, port: 80}, periodSeconds: 1}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: crashing, namespace: unready, labels: {app: crashing}},
  spec: {serviceAccountName: own,
    containers: [{name: main, image: busybox, imagePullPolicy: Never, command: [sh, -c, echo no database; exit 1]}]}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: idle, namespace: unready},
  spec: {replicas: 0, selector: {matchLabels: {app: idle}},
    template: {metadata: {labels: {app: idle}}, spec: {containers: [{name: main, image: busybox}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: lost, namespace: unready},
  spec: {selector: {app: lost}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: crashing, namespace: unready},
  spec: {selector: {app: crashing}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: idle, namespace: unready},
  spec: {selector: {app: idle}, ports: [{port: 80}]}}
