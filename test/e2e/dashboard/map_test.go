//go:build linux

package dashboard

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/inspect/flows"
	"minato/internal/sys/controlsocket"
)

// connect imitates the flows from the pods of an app to Services, which are given as namespace/name. The pods become
// those of a StatefulSet.
func (c *cluster) connect(app string, services ...string) {
	for _, o := range c.objects {
		p, is := o.(*corev1.Pod)
		if !is || p.Labels["app"] != app {
			continue
		}
		p.OwnerReferences = []metav1.OwnerReference{{Kind: "StatefulSet", Name: app, Controller: new(true)}}
		for _, s := range services {
			c.flows = append(c.flows, flows.Flow{Protocol: "tcp", Service: s, Kind: "ClusterIP", State: "established",
				Client: netip.MustParseAddrPort(p.Status.PodIP + ":40000"), Frontend: netip.MustParseAddrPort("10.96.0.1:80")})
		}
	}
}

func (c *cluster) printFlows(_ context.Context, _ controlsocket.Query, w io.Writer) error {
	for _, f := range c.flows {
		if err := json.NewEncoder(w).Encode(f); err != nil {
			return err
		}
	}
	return nil
}

// places is JavaScript for the place of each connected box.
const places = `[...document.querySelectorAll("#boxes .box")]
	.map(b => b.dataset.id + "@" + b.offsetLeft + "," + b.offsetTop).join("|")`

// tidy checks that the page is one screen high, that no boxes overlap, that names are whole, that each box is in the frame
// of its namespace and no other, and that no edge runs behind a box.
func (p page) tidy() {
	p.t.Helper()
	if faults := p.Eval(p.t, `(() => {
		const boxes = [...document.querySelectorAll("#boxes .box")], faults = [];
		const under = (x, y) => boxes.filter(b => x > b.offsetLeft + 2 && x < b.offsetLeft + b.offsetWidth - 2 &&
			y > b.offsetTop && y < b.offsetTop + b.offsetHeight);
		if (document.documentElement.scrollHeight > innerHeight) faults.push("the page scrolls");
		for (const b of boxes) if (under(b.offsetLeft + 9, b.offsetTop + 9).length !== 1) faults.push(b.dataset.id);
		for (const b of boxes) {
			const name = b.querySelector("strong"), room = b.getBoundingClientRect(), used = name.getBoundingClientRect();
			if (name.scrollWidth > name.clientWidth || used.top < room.top || used.bottom > room.bottom) {
				faults.push("the name of " + b.dataset.id);
			}
			const frames = [...document.querySelectorAll(".frame")].filter(f => b.offsetLeft > f.offsetLeft &&
				b.offsetLeft < f.offsetLeft + f.offsetWidth && b.offsetTop > f.offsetTop && b.offsetTop < f.offsetTop + f.offsetHeight);
			if (frames.map(f => f.textContent).join() !== (b.dataset.id.match(/ (.*)\//)?.[1] ?? "cluster")) {
				faults.push("the frame of " + b.dataset.id);
			}
		}
		for (const line of document.querySelectorAll("#edges .line")) for (let part = 0; part < 1; part += .05) {
			const { x, y } = line.getPointAtLength(part * line.getTotalLength());
			if (under(x, y).length) faults.push(line.parentElement.dataset.key);
		}
		return faults.join(", ");
	})()`); faults != "" {
		p.t.Error("the map is untidy:", faults)
	}
}

// visibleBoxes is JavaScript for the IDs of the boxes that are wholly in sight.
const visibleBoxes = `[...document.querySelectorAll(".box")].filter(box => {
	const b = box.getBoundingClientRect(), s = sheet.getBoundingClientRect();
	return b.left >= s.left && b.right <= s.right && b.top >= s.top && b.bottom <= Math.min(s.bottom, innerHeight);
}).map(box => box.dataset.id)`

func (p page) sees(box string) {
	p.t.Helper()
	p.Until(p.t, fmt.Sprintf("%s.includes(%q)", visibleBoxes, box))
}

func TestTheMapOfFlows(t *testing.T) {
	c := shop()
	for i := range 10 {
		c.service("shop", fmt.Sprint("idle-", i), 1)
	}
	c.service("data", "db", 3)
	c.connect("cart", "shop/web", "shop/typo", "data/db")
	c.connect("web", "shop/door", "data/db")
	c.connect("door", "shop/web") // a cycle
	whole := c.openMap(t)
	step := func(name string, test func(*testing.T, page)) {
		t.Run(name, func(t *testing.T) {
			whole.Key(t, "Escape")
			test(t, page{whole.Browser, t})
		})
	}
	step("17 Services are on one screen", func(t *testing.T, p page) {
		p.has("#summary", "17 Services")
		p.watches("connections to Services")
		p.tidy()
		p.Until(t, visibleBoxes+`.filter(id => id.startsWith("Service ")).length === 17`)
		p.fits("map")
	})
	step("on a phone, the problems come first, and the map opens at the worst", func(t *testing.T, p page) {
		p.Resize(t, 390, 1400)
		defer p.Resize(t, 1400, 900)
		p.Until(t, `problems.getBoundingClientRect().bottom < Math.min(600, sheet.getBoundingClientRect().top)`)
		p.sees("Service shop/typo")
	})
	step("a problem leads to its box, and a focus leaves only the neighbors", func(t *testing.T, p page) {
		p.Eval(t, `document.querySelector("#problems button").focus()`)
		p.Key(t, "Enter")
		p.is(".box[aria-pressed=true] strong", "typo")
		p.is("#verdict", "refused")
		p.Eval(t, `document.getElementById("focus").click()`)
		p.is(".box strong", "cart | typo")
		p.Eval(t, `document.getElementById("unfocus").click()`)
		p.has(".box strong", "db")
	})
	step("a failure has a sign and a name besides its color", func(t *testing.T, p page) {
		p.is(".box[data-outcome=fails] :is(strong, i), #labels [data-outcome=fails] text", "typo | ✕ | ✕")
		const want = "button StatefulSet shop/cart to Service shop/typo, 80/tcp, seen, fails: it has no endpoint"
		if said := p.Names(t, "button"); !slices.Contains(said, want) {
			t.Errorf("no %q in %q", want, said)
		}
	})
	step("an edge opens its drawing, with the cause first", func(t *testing.T, p page) {
		p.press("edge/StatefulSet shop/cart>Service shop/typo")
		p.way("pod shop/cart", "typo.shop", "node1", "refused")
		p.is("#verdict", "refused")
		p.is("#diagnosis dt", "cause | fix")
		p.has("#diagnosis dd", "app=wbe")
		p.Screenshot(t, "map-failing")
	})
	step("a box opens a drawing too", func(t *testing.T, p page) {
		p.press("box/Service data/db")
		p.has("#way [data-role=backend]", "data/db-3")
		p.is("#diagnosis", "")
		p.press("box/Ingress shop/store")
		p.has("#way [data-role=route]", "shop.example.com/")
		p.press("edge/outside>Service shop/door")
		p.way("the LAN", "node1", "hop to node3", "shop/door-3")
	})
	step("the mouse reaches an edge from beside its line", func(t *testing.T, p page) {
		p.Eval(t, `(() => {
			const line = document.querySelector(".edge[data-outcome=fails] .line");
			const { x, y } = line.getPointAtLength(line.getTotalLength() * .8).matrixTransform(line.getScreenCTM());
			document.elementFromPoint(x + 2, y + 2).dispatchEvent(new MouseEvent("click", { bubbles: true }));
		})()`)
		p.way("pod shop/cart", "typo.shop", "node1", "refused")
	})
	step("commands are shown as code", func(t *testing.T, p page) {
		p.enter("from", "node/none")
		p.enter("to", "web:80")
		p.Key(t, "Enter")
		p.is("#answer code", "kubectl get nodes")
		p.Until(t, "!document.body.textContent.includes('`')")
	})
	step("boxes stay in their places when another one comes", func(t *testing.T, p page) {
		before := strings.Split(p.Eval(t, places), "|")
		added := new(cluster).ingress("aaa", "aaa.example.com", "/", "idle-0")
		if _, err := c.api.NetworkingV1().Ingresses("shop").Create(t.Context(), added, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
		p.has("#boxes strong", "aaa")
		after := strings.Split(p.Eval(t, places), "|")
		if moved := slices.DeleteFunc(before, func(b string) bool { return slices.Contains(after, b) }); len(moved) > 0 {
			t.Errorf("%q have moved: %q", moved, after)
		}
		p.tidy()
	})
	step("a namespace is shown with its clients", func(t *testing.T, p page) {
		p.is("#namespace option", "all | data (1) | kube-system (1) | shop (15) ✕ 1")
		p.choose("data")
		p.is(".box strong", "db | web | cart")
		p.has("#summary", "1 Service on")
	})
}

func TestAMapOf200ServicesWithLongNames(t *testing.T) {
	c := newCluster(3)
	var last string
	for team := range 20 {
		namespace := fmt.Sprintf("team-%02d", team)
		name := func(i int) string { return fmt.Sprintf("%s-productcatalogservice-%d", namespace, i) }
		for i := range 10 {
			c.service(namespace, name(i), 1)
		}
		for i := 1; i < 7; i++ {
			c.connect(name((i-1)/3), namespace+"/"+name(i))
		}
		if last != "" {
			c.connect(name(4), last)
		}
		last = namespace + "/" + name(0)
	}
	c.service("team-13", strings.Repeat("w", 20)+"-a-name-of-the-greatest-length-that-is-okay")
	broken := "Service team-13/" + strings.Repeat("w", 20) + "-a-name-of-the-greatest-length-that-is-okay"

	p := c.openMap(t)
	p.Resize(t, 1440, 900)
	p.Until(t, `document.querySelectorAll(".box").length === 202`)
	p.tidy()
	p.sees(broken)
	p.Screenshot(t, "two-hundred")

	const zoom = `new DOMMatrix(canvas.style.transform).a`
	p.Eval(t, `sheet.focus()`)
	p.Key(t, "0")
	p.Until(t, visibleBoxes+`.length === 202`)
	p.Screenshot(t, "two-hundred-fit")
	p.Eval(t, "window.fitted = "+zoom)
	p.Key(t, "+")
	p.Until(t, zoom+" > fitted")

	const offset = `new DOMMatrix(canvas.style.transform).e`
	p.Eval(t, "window.before = "+offset)
	p.Key(t, "ArrowLeft")
	p.Until(t, offset+" > before")

	// The keyboard's focus brings a box into sight, at a size that can be read.
	p.press("box/Service team-19/team-19-productcatalogservice-9")
	p.sees("Service team-19/team-19-productcatalogservice-9")
	p.Until(t, zoom+" > 0.69")
}

func TestAMapOfOneDatabaseWith150Clients(t *testing.T) {
	c := newCluster(3)
	c.service("shop", "db", 1)
	for i := range 150 {
		c.service("shop", fmt.Sprint("client-", i), 1)
		c.connect(fmt.Sprint("client-", i), "shop/db")
	}

	p := c.openMap(t)
	p.tidy()
	p.Eval(t, `document.getElementById("fit").click()`)
	p.Until(t, visibleBoxes+`.length === 152 && new DOMMatrix(canvas.style.transform).a > 0.3`)
	p.Screenshot(t, "star")
}

func (p page) choose(namespace string) {
	p.t.Helper()
	p.Eval(p.t, fmt.Sprintf(`namespace.value = %q; namespace.dispatchEvent(new Event("change"))`, namespace))
}
