# A blog and its database on persistent volumes. kubernetes_io_test.go adds the Secret mysql-pass by kustomize.
apiVersion: v1
kind: Service
metadata: {name: wordpress}
spec: {type: LoadBalancer, selector: {tier: frontend}, ports: [{port: 80}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: wp-pv-claim}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: wordpress}
spec:
  selector: {matchLabels: {app: wordpress, tier: frontend}}
  strategy: {type: Recreate}
  template:
    metadata: {labels: {app: wordpress, tier: frontend}}
    spec:
      containers:
      - name: wordpress
        image: wordpress:6.2.1-apache
        env:
        - {name: WORDPRESS_DB_HOST, value: wordpress-mysql}
        - {name: WORDPRESS_DB_USER, value: wordpress}
        - {name: WORDPRESS_DB_PASSWORD, valueFrom: {secretKeyRef: {name: mysql-pass, key: password}}}
        volumeMounts: [{name: data, mountPath: /var/www/html}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: wp-pv-claim}}]
---
apiVersion: v1
kind: Service
metadata: {name: wordpress-mysql}
spec: {clusterIP: None, selector: {tier: mysql}, ports: [{port: 3306}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: mysql-pv-claim}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: wordpress-mysql}
spec:
  selector: {matchLabels: {app: wordpress, tier: mysql}}
  strategy: {type: Recreate}
  template:
    metadata: {labels: {app: wordpress, tier: mysql}}
    spec:
      containers:
      - name: mysql
        image: mysql:8.0
        env:
        - {name: MYSQL_DATABASE, value: wordpress}
        - {name: MYSQL_USER, value: wordpress}
        - {name: MYSQL_PASSWORD, valueFrom: {secretKeyRef: {name: mysql-pass, key: password}}}
        - {name: MYSQL_ROOT_PASSWORD, valueFrom: {secretKeyRef: {name: mysql-pass, key: password}}}
        volumeMounts: [{name: data, mountPath: /var/lib/mysql}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: mysql-pv-claim}}]
