//go:build linux

package release_test

import (
	"fmt"
	"regexp"
	"slices"
	"testing"

	"minato/test/kit/guest"
	"minato/test/kit/readme"
	"minato/test/kit/world"
)

// desktop leaves the user what Docker Desktop does: no route to containers, and a kubectl that is only a client.
// bin/minato sends kubectl through the published port, and all other commands into the container.
const desktop = `
sudo nft -f - <<'END'
table ip desktop { chain out { type filter hook output priority raw
	ip daddr { 172.16.0.0/12, 10.0.0.0/8 } meta skuid 1000 reject; }; }
END
script() { { echo '#!/bin/bash'; cat; } | sudo tee $1 >/dev/null; sudo chmod +x $1; }
mkdir bin
echo 'Defaults !use_pty' | sudo tee /etc/sudoers.d/no-pty # it would add characters to the output
script /usr/local/bin/docker <<<'exec %s "$@"'
script /usr/local/bin/minato <<'END'
[ "$1" != kubectl ] || exec /mnt/minato "$@"
[ ! -t 1 ] || terminal='-t -e NO_COLOR=1'
exec docker exec $terminal minato minato "$@"
END
ln -s /usr/local/bin/minato bin; sudo tar -xzf /mnt/client.tar.gz -C /usr/local/bin kubectl-minato`

var dockerRun = regexp.MustCompile(`docker run (.*\\\n)*.*`)

func TestContainer(t *testing.T) {
	release(t)
	for _, engine := range []string{"docker", "podman"} {
		t.Run(engine, func(t *testing.T) {
			m := bootDesktop(t, guest.Engines, "sudo /usr/bin/"+engine)
			c := container{page: "README.md", http: "80", https: "443"}
			steps := []step{{"load", loadContainer}, {"start", c.start}, {"no route", expectNoRoute},
				{"README", followInContainer},
				{"dashboard", openDashboard}, {"kinds", c.useKinds}, {"tools", useTools}, {"a new container", c.replace}}
			if engine == "docker" {
				m.Run(t, "sudo systemctl start docker")
				steps = append(slices.Insert(steps, 7, step{"tutorial", takeTutorial}), step{"compose", useCompose})
			}
			m.take(t, steps)
		})
	}
}

// bootDesktop starts a machine on which the command docker runs engine.
func bootDesktop(t *testing.T, s guest.System, engine string) machine {
	files := s.Images(t, "busybox", "nginx")
	files["image"] = released(t, "minato-image-linux-amd64.tar")
	files["minato"] = released(t, "minato-linux-amd64")
	files["client.tar.gz"] = released(t, "kubectl-minato-linux-amd64.tar.gz")
	files["compose.yaml"] = released(t, "compose.yaml")
	m := machine{guest.Boot(t, s, files)}
	m.serveOutside(t)
	m.Run(t, fmt.Sprintf(desktop, engine))
	return m
}

// container is the `docker run` of a page, with the ports at which it publishes Ingresses.
type container struct{ page, http, https string }

func (c container) run(t *testing.T, m machine) {
	t.Helper()
	m.Run(t, dockerRun.FindString(readme.Code(t, c.page)[""]))
	m.Await(t, "docker logs minato", "ready in")
}

func loadContainer(t *testing.T, m machine) {
	t.Log(m.Run(t, "docker --version; cat /sys/fs/cgroup/cgroup.controllers", `\bmemory\b`))
	m.Run(t, "docker load -i /mnt/image")
	m.Run(t, "! docker run --rm localhost/minato", "--privileged")
}

func (c container) start(t *testing.T, m machine) {
	c.run(t, m)
	m.Run(t, `mkdir .kube; minato kubeconfig >.kube/config
		docker exec -i minato minato image load - </mnt/nginx.tar
		docker load -i /mnt/busybox.tar; docker tag busybox docker.io/library/busybox
		docker save docker.io/library/busybox | docker exec -i minato minato image load -`)
}

func expectNoRoute(t *testing.T, m machine) {
	m.Run(t, `! curl -sSk https://$(docker inspect -f '{{.NetworkSettings.IPAddress}}' minato):6443`, "Failed to connect")
}

func followInContainer(t *testing.T, m machine) {
	lead, _ := readme.Lead(t)
	m.Run(t, "! "+lead, "selector app=wbe matches no pod")
	readme.FollowInContainer(t, guest.Patience, func(line string) world.Result {
		out, err := m.Try(line)
		t.Logf("%s: %v", line, err)
		return world.Result{Stdout: out, Err: err}
	})
	m.Run(t, "k delete deployment nginx debugger --wait=false")
}

func openDashboard(t *testing.T, m machine) {
	m.Run(t, "docker exec --detach minato sh -c '"+readme.DashboardInContainer(t)+" >url'")
	m.Await(t, "curl -fsS $(docker exec minato cat url)", "<title>")
}

// answers prints the different answers to 20 requests.
const answers = `answers() { for i in $(seq 20); do curl -fsS --max-time 20 "$@"; done | sort -u; }; `

// locally runs a command of the client in the background, until the script ends. Its first URL is in $url.
const locally = answers + `locally() { : >out; kubectl-minato "$@" --url >out 2>err & trap "kill $!" EXIT
	for i in $(seq 300); do url=$(grep -m1 -o 'http://[^ ]*' out) && return; sleep 1; done; cat err; false; }; `

func (c container) useKinds(t *testing.T, m machine) {
	m.create(t, "kinds.yaml")
	m.Await(t, "k exec app-0 -- timeout 60 sh -ec 'cat /sys/fs/cgroup/memory.max; for to in plain app-1.headless alias "+
		"172.30.0.11:8000 router "+outside+"; do wget -qO- $to; done'",
		`^67108864\napp-.\napp-1\napp-.\napp-.\noutside\noutside\n$`)
	const both = "^app-0\napp-1\n$"
	m.Await(t, answers+"answers http://app.localhost:"+c.http, both)
	m.Await(t, answers+"answers -k https://app.localhost:"+c.https, both)
	for name, want := range map[string]string{"nodeport": both, "balanced": both, "gateway/front": both,
		"local": "^app-1\n$", "sticky": "^app-.\n$"} {
		m.Await(t, locally+"locally service "+name+"; answers $url", want)
	}
}

func useTools(t *testing.T, m machine) {
	m.Run(t, "kubectl-minato explain plain:80 --from pod/default/app-0", "verdict +delivered")
	m.Run(t, locally+"locally dashboard; curl -fsS $url", "<title>")
	m.Run(t, "minato node add; minato node remove node4; k get nodes -o name", "node/node3\n$")
	m.Await(t, "docker inspect minato", `"Status": "healthy"`)
}

func takeTutorial(t *testing.T, m machine) {
	m.Run(t, "minato tutorial kinds --yes; minato tutorial kinds --clean")
}

const identities = "k get statefulset,svc,ingress,pvc,pv,node -o jsonpath='{.items[*].metadata.uid}'"

func (c container) replace(t *testing.T, m machine) {
	m.unchanged(t, identities, func() {
		m.Run(t, "docker stop minato; docker inspect -f 'exit {{.State.ExitCode}}' minato", "exit 0")
		m.Run(t, "docker start minato")
		m.Await(t, "curl -fsS --max-time 20 http://app.localhost:"+c.http+"/saved", "saved")
		m.Run(t, "docker kill minato; docker rm minato")
		c.run(t, m)
		m.Await(t, "curl -fsS --max-time 20 http://app.localhost:"+c.http+"/saved", "saved")
	})
}

// Compose has a network of its own, with another address and with Docker's DNS at a loopback address.
func useCompose(t *testing.T, m machine) {
	m.unchanged(t, identities, func() {
		m.Run(t, "docker rm -f minato; sudo docker-compose -f /mnt/compose.yaml up --detach")
		m.Await(t, "k exec app-0 -- timeout 60 wget -qO- "+outside+"; curl -fsS --max-time 20 http://app.localhost/saved",
			"outside\nsaved")
	})
}
