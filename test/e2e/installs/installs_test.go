//go:build linux

// Package installs has only a test. It installs systems that many clusters have on `minato up`, with their own
// manifests and their own programs, built from source. go.mod chooses the versions.
package installs

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// stepTime is how long a step may take, with the time in which probes and webhooks start.
const stepTime = 3 * time.Minute

type system struct {
	module string // has the manifests
	images []image
	steps  []step
}

// image has a program of the system and nothing else.
type image struct{ name, program, user string }

// step is a line of shell that must succeed and print a text. It is repeated until it does.
type step struct{ line, want string }

// In all texts, DIR is the folder of the module, and VERSION its version without the v.
var systems = []system{
	{"sigs.k8s.io/metrics-server",
		[]image{{"registry.k8s.io/metrics-server/metrics-server:vVERSION", "metrics-server", ""}},
		[]step{
			{"kubectl apply -k DIR/manifests/overlays/release", "deployment.apps/metrics-server"},
			{"kubectl -n kube-system rollout status deployment/metrics-server --timeout=1m", "successfully rolled out"},
			{"kubectl get apiservice v1beta1.metrics.k8s.io", "kube-system/metrics-server   True"},
			{"kubectl top nodes", "node3"},
		}},
	{"go.universe.tf/metallb",
		[]image{
			{"quay.io/metallb/controller:vVERSION", "controller", ""}, {"quay.io/metallb/speaker:vVERSION", "speaker", ""},
		},
		[]step{
			{"kubectl apply -f DIR/config/manifests/metallb-native.yaml", "daemonset.apps/speaker"},
			{"kubectl -n metallb-system rollout status deployment/controller --timeout=1m", "successfully rolled out"},
			{"kubectl -n metallb-system rollout status daemonset/speaker --timeout=1m", "successfully rolled out"},
			{"! " + pool("bad", "172.30.0.249-172.30.0.240"), "denied the request: parsing address pool bad"},
			{pool("lan", "172.30.0.240-172.30.0.249"), "lan"},
			{"kubectl apply -f DIR/configsamples/bgppeer_simple.yaml", "bgppeer"},
			{"kubectl get bgppeers.v1beta1.metallb.io -A -o yaml", "peerASN"}, // converted by its webhook
			{"kubectl create deployment web --image=nginx", "created"},
			{"kubectl expose deployment web --port=80 --type=LoadBalancer", "exposed"},
			{"curl -sS -m 5 http://172.30.0.240", "Welcome to nginx!"},
			{"kubectl get events", "announcing from node"}, // an Event of MetalLB's speaker
		}},
	{"sigs.k8s.io/gateway-api", nil,
		[]step{
			{"kubectl apply --server-side -k DIR/config/crd", "gatewayclasses"},
			{"kubectl apply -f DIR/examples/standard", "httproute"},
			{"! kubectl apply --server-side --dry-run=server " +
				"-f DIR/config/crd/experimental/gateway.networking.k8s.io_gateways.yaml",
				"Installing experimental CRDs on top of standard channel CRDs is prohibited"},
		}},
	{"github.com/cloudnative-pg/cloudnative-pg",
		[]image{{"ghcr.io/cloudnative-pg/cloudnative-pg:VERSION", "manager", "65532"}},
		[]step{
			{"kubectl apply --server-side -f DIR/releases/cnpg-VERSION.yaml", "cnpg-controller-manager"},
			{"kubectl -n cnpg-system rollout status deployment/cnpg-controller-manager --timeout=1m",
				"successfully rolled out"},
			{`kubectl apply -f - <<< '{"apiVersion": "postgresql.cnpg.io/v1", "kind": "Cluster",
				"metadata": {"name": "shop"}, "spec": {"instances": 1, "storage": {"size": "1Gi"}}}'`, "shop"},
			{"kubectl get cluster shop -o yaml", "wal_level: logical"}, // a default of its webhook
		}},
}

func pool(name, addresses string) string {
	return fmt.Sprintf(`kubectl apply -f - <<END
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: %[1]s, namespace: metallb-system}
spec: {addresses: [%[2]s]}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {name: %[1]s, namespace: metallb-system}
END`, name, addresses)
}

func TestSystemsWorkAsInOtherClusters(t *testing.T) {
	testenv.RequireMake(t)
	programs := t.TempDir()
	command(t, "go", "build", "-o", programs, "tool")
	w := world.Start(t, world.Config{Images: []string{"nginx"}, IPv4: "MetalLB's pool has addresses of IPv4"})
	for _, s := range systems {
		t.Run(s.module, func(t *testing.T) {
			command(t, "go", "mod", "download", s.module) // a module without a program has no folder yet
			dir, version, _ := strings.Cut(command(t, "go", "list", "-m", "-f", "{{.Dir}} {{.Version}}", s.module), " ")
			texts := strings.NewReplacer("DIR", dir, "VERSION", strings.TrimPrefix(version, "v"))
			for _, i := range s.images {
				archive := filepath.Join(t.TempDir(), "image.tar")
				command(t, "go", "run", "minato/deploy/image", "-user", i.user, texts.Replace(i.name), archive,
					runtime.GOARCH+"="+filepath.Join(programs, i.program))
				if r := w.Verb("image", "load", archive); r.Err != nil {
					t.Fatalf("%v\n%s", r.Err, r.Output())
				}
				os.Remove(archive)
			}
			for _, s := range s.steps {
				line := texts.Replace(s.line)
				poll.OKWithin(t, stepTime, func() error {
					if r := w.Shell("/", line); r.Err != nil || !strings.Contains(r.Output(), s.want) {
						return fmt.Errorf("%s: %v\n%s", line, r.Err, r.Output())
					}
					return nil
				})
			}
		})
	}
}

// command runs a command of this machine and returns the line that it prints.
func command(t *testing.T, argv ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v", strings.Join(argv, " "), err)
	}
	return strings.TrimSpace(string(out))
}
