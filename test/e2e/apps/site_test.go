//go:build linux

package apps

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/recipe"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

const packages = "ca-certificates git lighttpd rclone docker-registry skopeo restic mercurial etcd-server etcd-client " +
	"postgresql"

// fronts are two classes of Ingresses, of which the second was taken over, and a Gateway.
var fronts = []string{"minato", "nginx", "gateway"}

// site is a cluster, and the file system of the programs beside it.
type site struct {
	*world.World
	root   string
	shared string // /mnt of the programs, with the certificate and a large file
	ports  int    // that servers have taken
}

func start(t *testing.T) *site {
	testenv.SkipIfShort(t)
	testenv.RequireMake(t)
	s := &site{World: world.Start(t, world.Config{Up: []string{"--nodes=1", "--take-over-class=nginx"}}), root: debian(t),
		shared: world.Certificate(t, "*.minato.test", "*.nginx.test", "*.gateway.test")}
	s.Must(t, "sh", "-c", `cd "$0" && head -c 20M /dev/urandom >large`, s.shared)
	s.Kubectl(t, "create", "secret", "tls", "tls", "--cert", s.shared+"/tls.crt", "--key", s.shared+"/tls.key")
	s.apply(t, `{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
	  spec: {gatewayClassName: minato, listeners: [
	    {name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}},
	    {name: a, port: 5432, protocol: TLS, hostname: passthrough.gateway.test, tls: {mode: Passthrough}},
	    {name: b, port: 5432, protocol: TLS, hostname: terminate.gateway.test, tls: {certificateRefs: [{name: tls}]}}]}}`)
	s.Kubectl(t, "wait", "--for=condition=Programmed", "gateway/edge")
	return s
}

// debian returns a folder with the packages, which stays in the cache of the test images.
func debian(t *testing.T) string {
	cache, err := recipe.Cache()
	if err != nil {
		t.Fatal(err)
	}
	root := filepath.Join(cache, fmt.Sprintf("apps-%.4x", sha256.Sum256([]byte(packages))))
	testenv.RequireBinary(t, "mmdebstrap")
	if out, err := exec.Command("sh", "-ec", `[ ! -d "$0" ] || exit 0
		rm -rf --one-file-system "$0.new"; mkdir -p "$0.new"
		mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io --include="$1" trixie "$0.new"
		ln -sf /tmp/hosts "$0.new/etc/hosts"; mv "$0.new" "$0"`, root, packages).CombinedOutput(); err != nil {
		t.Fatalf("install Debian 13: %v\n%s", err, out)
	}
	return root
}

// inDebian returns the command that runs a script there. All its processes end with it.
func (s *site) inDebian(script string, variables ...string) []string {
	return append([]string{"/usr/bin/unshare", "--mount", "--pid", "--kill-child", "sh", "-ec", `
		mount --bind "$1" "$0/mnt"; mount -t proc proc "$0/proc"; mount -t tmpfs tmp "$0/tmp"; mount -t tmpfs shm "$0/dev/shm"
		script=$2; shift 2
		exec chroot "$0" env -i -C /tmp HOME=/tmp PATH=/usr/sbin:/usr/bin "$@" bash -exc "$script"`,
		s.root, s.shared, script, "SSL_CERT_FILE=/mnt/tls.crt", "GIT_SSL_CAINFO=/mnt/tls.crt"}, variables...)
}

func (s *site) apply(t *testing.T, manifest string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "objects.yaml")
	if err := os.WriteFile(file, []byte("---\n"+strings.ReplaceAll(manifest, "\t", " ")), 0o644); err != nil {
		t.Fatal(err)
	}
	s.Kubectl(t, "apply", "-f", file)
}

// serve starts a server behind a Service, and waits until it listens.
func (s *site) serve(t *testing.T, name, script string) {
	s.ports++
	host, port := world.Default().Host, 9000+s.ports
	s.Daemon(t, "/", s.inDebian("echo 127.0.0.1 localhost $HOSTNAME >hosts; mkdir work; cd work\n"+script,
		fmt.Sprint("PORT=", port), "FRONTS="+strings.Join(fronts, " "))...)
	s.apply(t, fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: %s}, spec: {ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, endpoints: [{addresses: [%s]}],
 ports: [{port: %d}], metadata: {name: %[1]s, labels: {kubernetes.io/service-name: %[1]s}}}`, name, host, port))
	poll.OK(t, func() error { return s.Shell("/", fmt.Sprint(": </dev/tcp/", host, "/", port)).Err })
}

func route(kind, name, hosts string) string {
	return fmt.Sprintf(`{apiVersion: gateway.networking.k8s.io/v1, kind: %s, metadata: {name: %s}, spec: {
	  parentRefs: [{name: edge}], hostnames: [%s], rules: [{backendRefs: [{name: %[2]s, port: 80}]}]}}`, kind, name, hosts)
}

// publish gives an application the host NAME.FRONT.test at each front.
func (s *site) publish(t *testing.T, a app) {
	kind, protocol := "HTTPRoute", "HTTP"
	if a.isGRPC {
		kind, protocol = "GRPCRoute", "GRPC"
	}
	s.apply(t, route(kind, a.name, a.name+".gateway.test"))
	for _, class := range fronts[:2] {
		s.apply(t, fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress,
		  metadata: {name: %s-%s, annotations: {nginx.ingress.kubernetes.io/backend-protocol: %s}},
		  spec: {ingressClassName: %[2]s, tls: [{secretName: tls}], rules: [{host: %[1]s.%[2]s.test, http: {paths: [
		    {path: /, pathType: Prefix, backend: {service: {name: %[1]s, port: {number: 80}}}}]}}]}}`, a.name, class, protocol))
	}
}

// run waits until the node has applied all objects, and runs a task once.
func (s *site) run(t *testing.T, name, front, task string) {
	object, field := "ingress/"+name+"-"+front, "jsonpath={.status.loadBalancer.ingress[0].ip}"
	if front == "gateway" {
		object, field = "gateway/edge", "jsonpath={.status.addresses[0].value}"
	}
	s.Kubectl(t, "wait", "--for="+field, object)
	poll.OK(t, func() error { return s.Verb("status").Err })
	s.Must(t, s.inDebian("echo $ADDRESS $HOST >hosts\n"+task, "FRONT="+front, "HOST="+name+"."+front+".test",
		"ADDRESS="+s.Kubectl(t, "get", object, "-o", field))...)
}
