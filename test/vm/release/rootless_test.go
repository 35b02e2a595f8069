//go:build linux

package release_test

import (
	"regexp"
	"testing"

	"minato/test/kit/guest"
	"minato/test/kit/readme"
)

func TestRootless(t *testing.T) {
	const page = "docs/guides/rootless.md"
	release(t)
	for _, engine := range []string{"podman", "docker"} {
		t.Run(engine, func(t *testing.T) {
			m := bootDesktop(t, guest.Rootless, "/usr/bin/"+engine)
			if engine == "docker" {
				m.Run(t, readme.Code(t, page)["sh"])
			}
			c := container{page: page, http: "8080", https: "8443"}
			m.take(t, []step{{"load", loadContainer}, {"delegation", cureDelegation}, {"no sudo", dropSudo},
				{"start", c.start}, {"README", followInContainer}, {"kinds", c.useKinds}, {"pods", useRootlessPods},
				{"tools", useTools}, {"tutorial", takeTutorial}, {"a new container", c.replace}})
		})
	}
}

// cureDelegation imitates a systemd before version 252, and runs the command that minato prints.
func cureDelegation(t *testing.T, m machine) {
	const restart = "\nsudo systemctl daemon-reload; sudo systemctl restart user@1000"
	m.Run(t, `printf '[Service]\nDelegate=\nDelegate=memory pids\n' |
		sudo install -Dm644 /dev/stdin /etc/systemd/system/user@.service.d/earlier.conf`+restart)
	m.Await(t, "docker info")
	refusal := m.Run(t, "! timeout 300 docker run --rm --privileged localhost/minato",
		"lacks the controllers for cpu; .*`.*`")
	m.Run(t, regexp.MustCompile("`(.*)`").FindStringSubmatch(refusal)[1]+restart)
	m.Await(t, "docker info")
}

func dropSudo(t *testing.T, m machine) {
	m.Run(t, "sudo rm /etc/sudoers.d/user; ! sudo -n true")
}

func useRootlessPods(t *testing.T, m machine) {
	t.Log(m.Run(t, "minato doctor", `ok +privileges +rootless`))
	m.create(t, "rootless.yaml")
	m.Await(t, "k logs volumes", "^secret\nconfig\n1000 2000\n$")
	m.Await(t, "k logs privileged", "^node.\n$")
	m.Await(t, "k events --for pod/stranger", "user 1000660000 does not exist in this rootless container")
	m.Await(t, "k exec app-0 -- timeout 20 wget -qO- http://guarded/config", "^config\n$")
	m.Run(t, "! k exec app-1 -- timeout 10 wget -qO- http://guarded/config")
	m.Run(t, "! minato explain guarded:80 --from pod/default/app-1", "NetworkPolicy")
	m.Await(t, "minato flows -v svc/guarded; k top pod app-0", `default/app-0 .* default/guarded`, `app-0 +\d+m`)
	m.Run(t, `socat TCP-LISTEN:5432,fork,reuseaddr SYSTEM:'echo database' 2>err & trap "kill $!" EXIT
		k exec app-0 -- sh -c 'sleep 10 | nc host.minato.internal 5432'`, "^database\n$")
	m.Run(t, "k delete pod volumes privileged stranger --grace-period=1")
}
