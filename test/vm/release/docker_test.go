//go:build linux

package release_test

import (
	"fmt"
	"regexp"
	"testing"

	"minato/test/kit/guest"
)

// TestBesideDocker uses minato on a developer's machine, with Debian's Docker, Podman and skopeo.
func TestBesideDocker(t *testing.T) {
	release(t)
	files := guest.Engines.Images(t, "busybox")
	files["minato"] = released(t, "minato-linux-amd64")
	m := machine{guest.Boot(t, guest.Engines, files)}
	m.serveOutside(t)
	m.Run(t, "sudo ln -s /mnt/minato /usr/local/bin")
	m.Run(t, secondLAN)

	m.take(t, []step{
		{"minato first", func(t *testing.T, m machine) {
			m.Run(t, startWithRegistry, "ready in")
			m.Run(t, "sudo systemctl start docker; sudo docker load --input /mnt/busybox.tar")
			m.Run(t, startWebContainer)
			dockerServesAndNothingIsRouted(t, m)
		}},
		{"docker push", pushWithDocker},
		{"podman and skopeo", pushWithPodmanAndSkopeo},
		{"down, up and delete", func(t *testing.T, m machine) {
			const kept = `IPv4 forwarding stays on, because .*docker0`
			m.Run(t, "sudo minato down --grace 0", kept)
			dockerServesAndNothingIsRouted(t, m)
			m.Run(t, startWithRegistry, "ready in")
			dockerServesAndNothingIsRouted(t, m)
			said := m.Run(t, "sudo minato delete", kept)
			dockerServesAndNothingIsRouted(t, m)

			m.Run(t, "sudo sh -c '"+regexp.MustCompile(`run as root: (.*)`).FindStringSubmatch(said)[1]+"'")
			m.Run(t, "cat /proc/sys/net/ipv4/ip_forward; ! sudo nft list tables | grep minato", "^0\n$")
		}},
		{"Docker first", func(t *testing.T, m machine) {
			m.Run(t, "sudo systemctl restart docker") // it turns forwarding on, and makes its firewall drop the rest
			for _, command := range []string{startWithRegistry, "sudo minato down --grace 0", "sudo minato delete"} {
				m.Run(t, command+" >said 2>&1; ! grep 'stays on' said")
				// Docker's own rules admit a routed client to the container's side of a published port.
				dockerServes(t, m)
				m.Run(t, "! "+fetchFromSecondLAN, "timed out|Timeout")
			}
		}},
		{"the second LAN works", func(t *testing.T, m machine) { // or no step has shown anything
			m.Run(t, "sudo iptables -P FORWARD ACCEPT")
			m.Await(t, fetchFromSecondLAN, "outside")
		}},
	})
}

const startWithRegistry = "sudo minato up --detach --nodes 1 --registry-port 5001"

// secondLAN adds a computer that has the machine as its gateway. SNAT spares the router a route back to it.
const secondLAN = `sudo sh -e <<'END'
ip netns add lan2
ip link add lan2 up type veth peer name eth0 netns lan2
ip address add 192.168.4.1/24 dev lan2
ip -n lan2 address add 192.168.4.2/24 dev eth0
ip -n lan2 link set eth0 up
ip -n lan2 route add default via 192.168.4.1
nft 'table ip lan2 { chain out { type nat hook postrouting priority 100; ip saddr 192.168.4.2 masquerade; }; }'
END`

const (
	curlInSecondLAN    = "sudo nsenter --net=/run/netns/lan2 curl -sS --max-time 3 "
	fetchFromSecondLAN = curlInSecondLAN + guest.Router
	fetchUnpublished   = curlInSecondLAN + "$(sudo docker inspect --format '{{.NetworkSettings.IPAddress}}' web)"
)

func dockerServesAndNothingIsRouted(t *testing.T, m machine) {
	t.Helper()
	dockerServes(t, m)
	m.Run(t, "! "+fetchFromSecondLAN+"; ! "+fetchUnpublished, "(?s)Timeout.*Timeout|timed out.*timed out")
}

// buildShop builds an image that prints a text. Its first layer is always that of busybox.
func buildShop(text, image string) string {
	return fmt.Sprintf(`mkdir -p shop; echo %s >shop/page
		printf 'FROM busybox\nCOPY page /\n' >shop/Dockerfile; sudo docker build --tag %s shop`, text, image)
}

func expectShop(t *testing.T, m machine, name, text string) {
	t.Helper()
	m.Await(t, "k exec deploy/"+name+" -- cat /page", "^"+text+"\n$")
}

func deployShop(t *testing.T, m machine, name, image string) {
	t.Helper()
	m.Run(t, fmt.Sprintf("k create deployment %s --image=%s -- sleep 1d", name, image))
}

func pushWithDocker(t *testing.T, m machine) {
	const image = "localhost:5001/shop:dev"
	m.Run(t, buildShop("first", image))
	t.Log(m.Run(t, "docker --version; sudo docker push "+image, "dev: digest: sha256:"))
	deployShop(t, m, "shop", image)
	expectShop(t, m, "shop", "first")

	m.Run(t, buildShop("second", image))
	m.Run(t, "sudo docker push "+image, "Layer already exists", "Pushed")
	m.Run(t, "k rollout restart deployment shop")
	expectShop(t, m, "shop", "second")
}

func pushWithPodmanAndSkopeo(t *testing.T, m machine) {
	m.Run(t, buildShop("podman", "shop:podman")+"; "+buildShop("skopeo", "shop:skopeo"))
	m.Run(t, `sudo docker save shop:podman | sudo podman load
		sudo podman push --tls-verify=false shop:podman localhost:5001/team/shop:podman
		sudo docker save shop:skopeo >shop.tar
		skopeo copy --format oci --dest-tls-verify=false docker-archive:shop.tar docker://localhost:5001/team/shop:skopeo`)
	m.Run(t, "skopeo inspect --tls-verify=false docker://localhost:5001/team/shop:skopeo", `"podman",\s+"skopeo"`)

	for _, tool := range []string{"podman", "skopeo"} {
		deployShop(t, m, tool, "localhost:5001/team/shop:"+tool)
		expectShop(t, m, tool, tool)
	}
}
