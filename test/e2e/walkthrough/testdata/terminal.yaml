# One Service that works, and one with a wrong selector.
{apiVersion: v1, kind: Pod, metadata: {name: web-0, labels: {app: web}}, spec: {terminationGracePeriodSeconds: 0,
  containers: [{name: main, image: busybox, imagePullPolicy: Never, command: [httpd, -f, -p, "8080"]}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: typo}, spec: {selector: {app: wbe}, ports: [{port: 80, targetPort: 8080}]}}
