# A pod on each node that says who it is, over TCP and UDP, behind a load balancer address of each traffic policy. The test
# fills in the NAME. There is no preStop hook.
apiVersion: v1
kind: ConfigMap
metadata: {name: NAME}
data:
  who.c: |
    #include <fcntl.h>
    #include <netinet/in.h>
    #include <signal.h>
    #include <string.h>
    #include <sys/socket.h>
    #include <unistd.h>

    /* Answers each datagram with the name of the host. The file /tmp/bound says that it listens. */
    int main(void)
    {
    	int s = socket(AF_INET6, SOCK_DGRAM, 0), off = 0;
    	struct sockaddr_in6 at, from;
    	char text[2048];

    	signal(SIGTERM, _exit); /* at once: the first process of a container ignores it otherwise */
    	memset(&at, 0, sizeof at);
    	at.sin6_family = AF_INET6;
    	at.sin6_port = htons(8080);
    	setsockopt(s, IPPROTO_IPV6, IPV6_V6ONLY, &off, sizeof off);
    	if (bind(s, (struct sockaddr *)&at, sizeof at))
    		return 1;
    	close(open("/tmp/bound", O_CREAT | O_WRONLY, 0600));
    	for (;;) {
    		socklen_t len = sizeof from;

    		if (recvfrom(s, text, sizeof text, 0, (struct sockaddr *)&from, &len) < 0)
    			continue;
    		gethostname(text, sizeof text);
    		sendto(s, text, strlen(text), 0, (struct sockaddr *)&from, len);
    	}
    }
  run: |
    libs=$(echo /usr/lib/*-linux-musl) tcc=$(echo /usr/lib/*-linux-gnu/tcc)
    tcc -nostdinc -nostdlib -I "/usr/include/${libs##*/}" -o /tmp/who "$libs/crt1.o" "$libs/crti.o" \
    	/src/who.c "$libs/libc.so" "$tcc/libtcc1.a" "$libs/crtn.o"
    exec /lib/ld-musl-*.so.1 /tmp/who
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: NAME}
spec:
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      containers:
      - name: nginx
        image: nginx
        command: [sh, -c, "hostname > /usr/share/nginx/html/index.html && exec nginx -g 'daemon off;'"]
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}
      - name: who
        image: minato/libc
        command: [sh, /src/run]
        readinessProbe: {exec: {command: [test, -e, /tmp/bound]}, periodSeconds: 1}
        volumeMounts: [{name: src, mountPath: /src}]
      volumes: [{name: src, configMap: {name: NAME}}]
---
apiVersion: v1
kind: Service
metadata: {name: NAME-cluster}
spec:
  type: LoadBalancer
  ipFamilyPolicy: RequireDualStack
  selector: {app: NAME}
  ports: [{name: tcp, port: 80}, {name: udp, port: 80, targetPort: 8080, protocol: UDP}]
---
apiVersion: v1
kind: Service
metadata: {name: NAME-local}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  ipFamilyPolicy: RequireDualStack
  selector: {app: NAME}
  ports: [{name: tcp, port: 80}, {name: udp, port: 80, targetPort: 8080, protocol: UDP}]
