# The passwords are ada:secret (apr1), bob:hunter2 (bcrypt) and eve:a:b (SHA-1).
apiVersion: v1
kind: Secret
metadata: {namespace: default, name: users}
data:
  auth: YWRhOiRhcHIxJG1pbmF0bzAwJHlMSmljTHNYZ0JFM2Z3RWpHZXdhVS8KYm9iOiQyYiQwNCROZTkvcnZsVHNycC91cmM5RkxwWmdlSkd4ZXdGS2diRjNmOWQyNnpzbVA1dGtadE5xOVoxVwpldmU6e1NIQX0zT3B0bk0wOUlMb1ZTZmJadGQzbUIwSVZpSUk9Cg==
---
{apiVersion: v1, kind: Service, metadata: {namespace: default, name: web}, spec: {ports: [{name: http, port: 80}]}}
