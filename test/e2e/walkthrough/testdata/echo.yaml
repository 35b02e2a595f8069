# Two Services of UDP whose pods say who they are: one at once, one after 300 ms.
apiVersion: v1
kind: ConfigMap
metadata:
  name: echo
data:
  echo.c: |
    #include <netinet/in.h>
    #include <signal.h>
    #include <stdlib.h>
    #include <string.h>
    #include <sys/socket.h>
    #include <unistd.h>

    /* Answers each datagram with itself and the name of the host, after so many milliseconds as the argument says. */
    int main(int argc, char **argv)
    {
    	int s = socket(AF_INET6, SOCK_DGRAM, 0), off = 0, room = 1 << 20, wait = atoi(argv[1]), n;
    	struct sockaddr_in6 at, from;
    	char text[2048];

    	memset(&at, 0, sizeof at);
    	at.sin6_family = AF_INET6;
    	at.sin6_port = htons(8080);
    	setsockopt(s, IPPROTO_IPV6, IPV6_V6ONLY, &off, sizeof off);
    	setsockopt(s, SOL_SOCKET, SO_RCVBUF, &room, sizeof room);
    	signal(SIGCHLD, SIG_IGN);
    	if (bind(s, (struct sockaddr *)&at, sizeof at))
    		return 1;
    	for (;;) {
    		socklen_t len = sizeof from;

    		n = recvfrom(s, text, sizeof text - 128, 0, (struct sockaddr *)&from, &len);
    		if (n < 0 || wait && fork())
    			continue;
    		usleep(wait * 1000);
    		text[n++] = ' ';
    		gethostname(text + n, 100);
    		sendto(s, text, n + strlen(text + n), 0, (struct sockaddr *)&from, len);
    		if (wait)
    			_exit(0);
    	}
    }
  run: |
    libs=$(echo /usr/lib/*-linux-musl) tcc=$(echo /usr/lib/*-linux-gnu/tcc)
    tcc -nostdinc -nostdlib -I "/usr/include/${libs##*/}" -o /tmp/echo "$libs/crt1.o" "$libs/crti.o" \
    	/src/echo.c "$libs/libc.so" "$tcc/libtcc1.a" "$libs/crtn.o"
    exec /lib/ld-musl-*.so.1 /tmp/echo "$1"
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: prompt
spec:
  replicas: 3
  selector: {matchLabels: {app: prompt}}
  template:
    metadata: {labels: {app: prompt}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - {name: echo, image: minato/libc, command: [sh, /src/run, "0"], volumeMounts: [{name: src, mountPath: /src}]}
      volumes: [{name: src, configMap: {name: echo}}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: slow
spec:
  replicas: 3
  selector: {matchLabels: {app: slow}}
  template:
    metadata: {labels: {app: slow}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - {name: echo, image: minato/libc, command: [sh, /src/run, "300"], volumeMounts: [{name: src, mountPath: /src}]}
      volumes: [{name: src, configMap: {name: echo}}]
---
apiVersion: v1
kind: Service
metadata:
  name: prompt
spec:
  type: NodePort
  selector: {app: prompt}
  ports: [{port: 80, targetPort: 8080, protocol: UDP, nodePort: 30053}]
---
apiVersion: v1
kind: Service
metadata:
  name: slow
spec:
  type: NodePort
  selector: {app: slow}
  ports: [{port: 80, targetPort: 8080, protocol: UDP, nodePort: 30054}]
