//go:build linux

package container_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/readme"
	"minato/test/kit/recipe"
	"minato/test/kit/world"
)

// deploy starts a shop in two namespaces. Each writes its page into a persistent volume once. edits are
// commands of sed for the manifest.
func deploy(t *testing.T, c *container, edits ...string) {
	t.Helper()
	cache, err := recipe.Cache()
	if err != nil {
		t.Fatal(err)
	}
	images, err := recipe.Tars(t.Context(), cache, "busybox")
	if err != nil {
		t.Fatal(err)
	}
	c.run(t, images["busybox"], "minato image load -", "busybox")
	for _, namespace := range namespaces {
		c.run(t, "testdata/shop.yaml", fmt.Sprintf(`kubectl create namespace %[1]s
			sed '%[2]s' | sed s/SITE/%[1]s.localhost/ | kubectl -n %[1]s apply -f -`,
			namespace, strings.Join(edits, ";")), "created")
	}
}

var namespaces = []string{"shop", "blog"}

// pages returns what the Ingresses answer at the container's address, where its published ports end.
func pages(t *testing.T, c *container) (all string) {
	t.Helper()
	for _, namespace := range namespaces {
		poll.OKWithin(t, patience, func() error {
			page, err := netnstest.TryRun(c.host, "curl", "-fsS", "--noproxy", "*", "--max-time", "10",
				"-H", "Host: "+namespace+".localhost", c.addr)
			if err == nil {
				all += page
			}
			return err
		})
	}
	return all
}

const objects = "kubectl get deploy,svc,ingress,pvc,pv,node -A --no-headers -o custom-columns=:.metadata.uid | sort"

func TestAClusterOutlivesItsContainers(t *testing.T) {
	e := newEngine(t)
	c := e.create(t, "--nodes", "2")
	c.up(t)
	deploy(t, c)
	first := pages(t, c)
	c.await(t, "kubectl -n shop exec deploy/web -- timeout 10 wget -qO- web.blog; minato status", "written by web-")
	c.run(t, "", objects+" >/var/lib/minato/objects", "")
	whole := func(t *testing.T, c *container) {
		t.Helper()
		if now := pages(t, c); now != first {
			t.Errorf("the pages were %q, and are %q", first, now)
		}
		c.run(t, "", `test "$(`+objects+`)" = "$(cat /var/lib/minato/objects)"`, "")
		c.await(t, "minato status", "")
	}

	t.Run("a browser opens a name below localhost", func(t *testing.T) {
		c.publish(t, "80")
		world.BrowseIn(t, c.host, "http://shop.localhost/").Until(t, `document.body?.innerText.includes("written by web-")`)
	})
	t.Run("the first process reaps those of deleted pods", func(t *testing.T) {
		c.run(t, "", "kubectl -n blog delete pods --all", "deleted")
		c.await(t, "! grep -s '^State:.Z' /proc/[0-9]*/status | grep .", "")
	})
	t.Run("a pod reaches the engine's host by name", func(t *testing.T) {
		netnstest.ServeTCP(t, c.host, "database", "0.0.0.0:5432")
		c.run(t, "", "kubectl -n shop exec deploy/web -- nc -w 5 host.minato.internal 5432", "database")
	})
	t.Run("a successor keeps the container alive", func(t *testing.T) {
		c.run(t, "", "echo 192.0.2.7 host.docker.internal >>/etc/hosts", "")
		c.run(t, "", "minato up --replace --detach", "ready in")
		c.await(t, "test $(grep -slx minato /proc/[0-9]*/comm | wc -l) = 2; sleep 2", "") // the first one, and the new one
		c.await(t, "kubectl -n shop exec deploy/web -- nslookup host.minato.internal.", "192.0.2.7")
		whole(t, c)
	})
	t.Run("a second container does not get the volume", func(t *testing.T) {
		other := e.create(t)
		if other.start(t); other.wait(t) == 0 || !strings.Contains(other.log(), "another container") {
			t.Errorf("exit code %d:\n%s", other.wait(t), other.log())
		}
		whole(t, c)
	})
	t.Run("a pod cannot enter as an outside client", func(t *testing.T) {
		c.run(t, "", "kubectl -n shop exec deploy/web -- sh -c 'for to in minato-ingress.kube-system "+c.addr+"; do "+
			`timeout 10 wget -qO/dev/null --header Host:blog.localhost $to 2>/dev/null; echo $?; done'`, "0\n1\n")
	})
	t.Run("commands that print addresses name the way in", func(t *testing.T) {
		c.run(t, "", "minato service minato-ingress -n kube-system --url", "kubectl minato service minato-ingress -n")
		c.run(t, "", "minato dashboard --url >out 2>&1 & until grep -s http: out; do sleep 0.1; done; kill $!; cat out",
			"kubectl minato dashboard")
	})
	t.Run("the README's commands find their directories", func(t *testing.T) {
		lead, _ := readme.Lead(t)
		c.run(t, "", lead+" || echo exit $?", "selector app=wbe matches no pod")
		c.run(t, "", "minato backup bin/cluster.backup", "saved")
	})
	t.Run("the dashboard opens at a published port, and only with its secret", func(t *testing.T) {
		c.run(t, "", readme.DashboardInContainer(t)+" >url 2>&1 & echo $! >pid", "")
		defer c.run(t, "", "kill $(cat pid)", "")
		c.await(t, "cat url", "http://127.0.0.1:6480/")
		printed, err := os.ReadFile(filepath.Join(c.dir, "root/root/url"))
		if err != nil {
			t.Fatal(err)
		}

		secretURL, _, _ := strings.Cut(string(printed), "\n") // the next line says that there is no browser

		c.publish(t, "6480")
		for url, want := range map[string]string{secretURL: "<title>", "127.0.0.1:6480": "404"} {
			if page := netnstest.Run(t, c.host, "curl", "-sS", "--noproxy", "*", url); !strings.Contains(page, want) {
				t.Errorf("%s answers %.200q, want %q", url, page, want)
			}
		}
	})
	t.Run("a stop leaves pods their grace", func(t *testing.T) {
		if code := c.signal(t, syscall.SIGTERM); code != 0 {
			t.Errorf("exit code %d", code)
		}
		saved, _ := filepath.Glob(filepath.Join(e.volume, "minato/volumes/*shop*/saved"))
		if len(saved) != 1 {
			t.Fatalf("the pod has saved %q", saved)
		}
		if text, err := os.ReadFile(saved[0]); err != nil || !strings.Contains(string(text), "10.96.0.1\n") {
			t.Errorf("the pod has ended without DNS: %q, %v", text, err)
		}
	})

	c.up(t)
	whole(t, c)
	c.run(t, "", "minato node add && minato node remove node3", "removed node3")
	t.Log("the container is killed, and starts again with the files of its last run")
	c.kill(t)
	c.up(t)
	whole(t, c)
	t.Log("the container is killed, and a new one gets the volume and another address")
	c.kill(t)
	c = e.create(t, "--nodes", "2")
	c.up(t)
	whole(t, c)

	c.run(t, "", "minato delete", "")
	if code := c.wait(t); code != 0 {
		t.Errorf("exit code %d after delete", code)
	}
	if _, err := os.Stat(filepath.Join(e.volume, "minato")); !os.IsNotExist(err) {
		t.Errorf("the state is left: %v", err)
	}
}

func TestBelowAShell(t *testing.T) {
	c := newEngine(t).create(t)
	c.spec.Process.Args = []string{"sh", "-c", "minato up --detach --publish --nodes 1 && sleep 3600"}
	c.up(t)
	deploy(t, c)
	pages(t, c)
	c.run(t, "", "minato backup saved", "")
	c.run(t, "", "minato down; sleep 2; grep -slx sleep /proc/[0-9]*/comm", "/proc/") // the shell goes on
	c.run(t, "", "minato restore --force saved", "start its container")
}

func TestAFailedStartEndsTheContainerWithItsCause(t *testing.T) {
	for want, change := range map[string]func(*container){
		"--privileged": func(c *container) { c.spec.Process.Capabilities = nil },
		"read-only; in a container, start the container with --privileged": func(c *container) {
			for i, m := range c.spec.Mounts {
				if m.Type == "cgroup" {
					c.spec.Mounts[i].Options = append(m.Options, "ro")
				}
			}
		},
		"--node-cidr": func(c *container) { c.spec.Process.Args = append(c.spec.Process.Args, "--node-cidr", c.addr+"/24") },
	} {
		c := newEngine(t).create(t)
		change(c)
		if c.start(t); c.wait(t) == 0 || !strings.Contains(c.log(), want) {
			t.Errorf("exit code %d, want a failure with %q in:\n%s", c.wait(t), want, c.log())
		}
	}
}
