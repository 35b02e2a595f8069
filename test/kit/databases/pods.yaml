# Two servers with PostgreSQL and Redis, of which the Service selects one, and a pod for their clients.
apiVersion: v1
kind: ConfigMap
metadata: {name: scripts}
data:
  env: |
    export PATH=$PATH:$(echo /usr/lib/postgresql/*/bin) PGDATA=/tmp/data PGUSER=nobody PGDATABASE=postgres
  # The shell ignores SIGTERM, so a terminating pod serves until its grace period ends.
  serve: |
    initdb --no-sync --auth=trust
    echo 'host all all all trust' >>$PGDATA/pg_hba.conf
    echo 'CREATE TABLE orders (at timestamptz)' | postgres --single postgres
    redis-server --protected-mode no --save '' &
    postgres -F -h '*' -k /tmp -c client_connection_check_interval=500 &
    wait
  # Each client that ends adds the time and its last words to /tmp/ended. An idle psql does not watch its socket, so it
  # waits in a query after LISTEN. An idle redis-cli would give up by its own TCP keepalive, within 30 s.
  connect: |
    client() { words=$("$@" 2>&1 >/dev/null); echo $EPOCHREALTIME $words >>/tmp/ended; }
    printf '%s\n' 'SELECT pg_advisory_lock_shared(1);' 'INSERT INTO orders VALUES (now()) \watch 0.5' >/tmp/write.sql
    : >/tmp/ended
    exec </dev/null >/dev/null 2>&1
    for i in $(seq 25); do
      client psql -h db -f /tmp/write.sql &
      client psql -h db -c 'SELECT pg_advisory_lock_shared(1)' -c 'LISTEN orders' -c 'SELECT pg_sleep(3600)' &
      client redis-cli -h db -r 7200 -i 0.5 INCR orders &
      client redis-benchmark -h db -c 1 -n 1 --csv BLPOP jobs 3600 &
    done
  # On a server: the sessions that hold a lock in PostgreSQL, and the other clients of Redis.
  count: |
    locks=$(psql -h /tmp -Atc "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'")
    echo $((locks + $(redis-cli CLIENT LIST | wc -l) - 1))
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {role: primary}
  ports: [{name: postgres, port: 5432}, {name: redis, port: 6379}]
---
apiVersion: v1
kind: List
items:
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: first}
  spec:
    selector: {matchLabels: {app: first}}
    template:
      metadata: {labels: {app: first, role: primary}}
      spec:
        nodeName: node3
        terminationGracePeriodSeconds: 20
        volumes: &volumes [{name: scripts, configMap: {name: scripts}}]
        containers: &server
        - name: server
          image: minato/databases
          imagePullPolicy: IfNotPresent
          command: [bash, -e, /scripts/serve]
          env: &env [{name: BASH_ENV, value: /scripts/env}]
          volumeMounts: &mounts [{name: scripts, mountPath: /scripts}]
          securityContext: {runAsUser: 65534}
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 2, timeoutSeconds: 10}
- apiVersion: v1
  kind: Pod
  metadata: {name: second, labels: {app: second}}
  spec: {nodeName: node2, terminationGracePeriodSeconds: 1, volumes: *volumes, containers: *server}
- apiVersion: v1
  kind: Pod
  metadata: {name: clients}
  spec:
    nodeName: node1
    terminationGracePeriodSeconds: 1
    volumes: *volumes
    containers:
    - name: clients
      image: minato/databases
      imagePullPolicy: IfNotPresent
      command: [sleep, infinity]
      env: *env
      volumeMounts: *mounts
