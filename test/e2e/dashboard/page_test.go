//go:build linux

package dashboard

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/world"
)

// page is the dashboard in a browser. Its methods wait until the page is as they expect.
type page struct {
	*world.Browser
	t *testing.T
}

// texts is JavaScript for the texts of all elements that match a selector.
func texts(selector string) string {
	return fmt.Sprintf(`[...document.querySelectorAll(%q)].map(e => e.textContent).join(" | ")`, selector)
}

func (p page) has(selector, text string) {
	p.t.Helper()
	p.Until(p.t, fmt.Sprintf("%s.includes(%q)", texts(selector), text))
}

func (p page) is(selector, text string) {
	p.t.Helper()
	p.Until(p.t, fmt.Sprintf("%s === %q", texts(selector), text))
}

// awaitVerdict waits until the page has all its first readings.
func (p page) awaitVerdict() {
	p.t.Helper()
	p.Until(p.t, `!!document.querySelector("#watched dd") && !document.querySelector("#sheet[data-loading]")`)
}

// watches expects a line below the heading "Watched".
func (p page) watches(line string) {
	p.t.Helper()
	p.Until(p.t, fmt.Sprintf(`[...document.querySelectorAll("#watched dd")].some(e => e.textContent === %q)`, line))
}

// press presses the button with a key, by the keyboard.
func (p page) press(key string) {
	p.t.Helper()
	p.Until(p.t, fmt.Sprintf(`document.querySelector('[data-key=%q]')?.focus() ??
		document.activeElement.dataset.key === %[1]q`, key))
	p.Key(p.t, "Enter")
}

// show changes to the view "map" or "lists".
func (p page) show(view string) {
	p.t.Helper()
	p.Until(p.t, fmt.Sprintf(`document.getElementById("show-%s")?.click() ??
		document.getElementById(%[1]q)?.hidden === false`, view))
}

func (p page) enter(id, text string) {
	p.t.Helper()
	p.Eval(p.t, fmt.Sprintf(`document.getElementById(%q).select()`, id))
	p.Type(p.t, text)
}

// way expects the captions and titles of the drawing, in their order.
func (p page) way(parts ...string) {
	p.t.Helper()
	p.is("#way :is(.caption, strong)", strings.Join(parts, " | "))
}

// fits checks that nothing is cut off or makes the page scroll sideways, in windows of all widths. Only the map
// may be wider than its place, because it can be moved.
func (p page) fits(name string) {
	p.t.Helper()
	for _, width := range []int{390, 1000, 1400} {
		p.Resize(p.t, width, 900)
		p.Eval(p.t, `new Promise(drawn => requestAnimationFrame(() => requestAnimationFrame(() => drawn())))`)
		p.Screenshot(p.t, fmt.Sprint(name, "-", width))
		if cut := p.Eval(p.t, `[document.documentElement, ...document.querySelectorAll("body :not(svg, svg *, input)")]
			.filter(e => e.clientWidth && e.scrollWidth > e.clientWidth && !e.matches("#sheet, #canvas, #canvas > *, .box"))
			.map(e => e.tagName + "#" + e.id).join(" ")`); cut != "" {
			p.t.Errorf("%d pixels: too wide for their place: %s", width, cut)
		}
	}
}

func TestThePageOfASmallCluster(t *testing.T) {
	browser := shop().open(t).Browser
	step := func(name string, test func(*testing.T, page)) {
		t.Run(name, func(t *testing.T) {
			browser.Key(t, "Escape")
			p := page{browser, t}
			p.way()
			test(t, p)
		})
	}
	step("a broken Service comes first, with its cause", func(t *testing.T, p page) {
		p.is("#summary[data-outcome=fails]", "1 failure 6 Services on 3 nodes")
		p.is("#problems .subject", "Service shop/typo")
		p.has("#problems .cause", "selector app=wbe matches no pod; 2 pods have app=web")
		p.has("#problems .fix", "change the selector")
		p.is("#services > :first-child strong", "typo shop · ClusterIP")
		p.press("service/shop/typo")
		p.way("any pod in namespace shop", "typo.shop", "node1", "refused")
		p.has("#diagnosis, #remarks", "app=web")
		p.Screenshot(t, "broken")
	})
	step("a client pod reaches one backend on its node, and one by a hop", func(t *testing.T, p page) {
		p.press("pod/shop/cart")
		p.press("service/shop/web")
		p.way("pod shop/cart", "web.shop", "node1", "stays on node1", "shop/web-1", "hop to node2", "shop/web-2")
		p.is("[data-reached] strong", "web-1 | web-2")
		p.has("#remarks dt", "not checked")
		p.Until(t, `document.querySelectorAll("#arrows .hop").length === 1`)
		p.fits("small")
	})
	step("a connection from outside enters at a node", func(t *testing.T, p page) {
		p.press("lan")
		p.press("service/shop/door")
		p.way("the LAN", "node1", "hop to node3", "shop/door-3")
	})
	step("a failing connection ends at the node that drops it", func(t *testing.T, p page) {
		p.press("pod/shop/cart")
		p.press("service/shop/local")
		p.way("pod shop/cart", "local.shop", "node1", "dropped", "on node2", "shop/local-2")
		p.has(`#way [data-role=end]`, "internalTrafficPolicy is Local")
		p.is("[data-reached]", "")
		p.Screenshot(t, "failing")
	})
	step("a path of an Ingress leads through its controller", func(t *testing.T, p page) {
		p.is("#ingresses .thing", "shop.example.com/ → web:80 | shop.example.com/door → door:80")
		p.press("ingress/shop/store/1")
		p.way("the LAN", "on node2", "shop/traefik-2", "shop.example.com/door", "hop to node3", "shop/door-3")
		p.Screenshot(t, "controller")
	})
	step("a wrong question gets its error", func(t *testing.T, p page) {
		p.enter("from", "nonsense")
		p.enter("to", "web:80")
		p.Key(t, "Enter")
		p.is("#verdict", "cannot explain this")
		p.has("#answer", `"nonsense"`)
	})
	step("a screen reader names the buttons", func(t *testing.T, p page) {
		said := p.Names(t, "button")
		for _, want := range []string{"button client pod shop/cart", "button Ingress shop/store, shop.example.com/ to web:80",
			"button Service shop/web, ClusterIP, 2 of 2 endpoints ready"} {
			if !slices.Contains(said, want) {
				t.Errorf("no %q in %q", want, said)
			}
		}
	})
	step("the colors follow the browser", func(t *testing.T, p page) {
		for scheme, light := range map[string]bool{"dark": false, "light": true} {
			p.Prefer(t, scheme)
			p.Until(t, fmt.Sprint(`getComputedStyle(document.body).backgroundColor.match(/\d+/)[0] > 128 === `, light))
		}
	})
}

func TestANetworkPolicyEndsTheWayAtTheBackend(t *testing.T) {
	c := shop()
	c.objects = append(c.objects, &networkingv1.NetworkPolicy{
		ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "deny-all"},
		Spec:       networkingv1.NetworkPolicySpec{PolicyTypes: []networkingv1.PolicyType{networkingv1.PolicyTypeIngress}}})
	p := c.open(t)
	p.Prefer(t, "dark")
	p.press("pod/shop/cart")
	p.press("service/shop/web")
	p.is("#way .stop[data-outcome=fails] strong", "shop/web-1 | shop/web-2 | dropped")
	p.has("#way [data-role=end]", "deny-all")
	p.fits("policy")
}

func TestAThousandServicesAreDrawnInPartAndCanAllBeFound(t *testing.T) {
	c := newCluster(50)
	for i := range 997 {
		c.service("shop", fmt.Sprintf("app-%03d", i), i%50+1, (i+1)%50+1, (i+7)%50+1)
	}
	c.service("shop", "zebra")
	var everywhere []int
	for n := range 50 {
		everywhere = append(everywhere, n+1)
	}
	c.service("shop", "wide", everywhere...)
	for i := range 150 {
		c.ingress(fmt.Sprintf("site-%03d", i), fmt.Sprintf("site-%03d.example.com", i), "/", fmt.Sprintf("app-%03d", i))
	}
	p := c.open(t)
	p.has("#summary", "1,000 Services on 50 nodes")
	p.has("#problems > :first-child", "zebra")
	if n, _ := strconv.Atoi(p.Eval(t, `document.querySelectorAll("#lists *").length`)); n == 0 || n > 2000 {
		t.Errorf("the lists have %d elements", n)
	}
	p.show("map")
	p.has("#watched", "connections to Services: no agent of minato reports them")
	p.has("#map-more", "851 more boxes")
	p.tidy()
	p.sees("Service shop/zebra")
	p.Screenshot(t, "thousand")
	p.show("lists")
	p.press("more/services")
	p.Until(t, `document.querySelectorAll("#services .thing").length === 60`)

	p.enter("text", "APP-996")
	p.is("#services strong", "app-996 shop · ClusterIP")
	p.enter("pod", "app=app-995")
	p.is("#clients strong", "outside | app-995-3 | app-995-46 | app-995-47")
	p.press("pod/shop/app-995-47")
	p.press("service/shop/app-996")
	p.way("pod shop/app-995-47", "app-996.shop", "node47", "hop to node4", "shop/app-996-4", "stays on node47",
		"shop/app-996-47", "hop to node48", "shop/app-996-48")

	p.enter("text", "site-149.example")
	p.is("section .ingress strong", "site-149 shop · Ingress · traefik")
	p.enter("text", "wide")
	p.press("service/shop/wide")
	p.is("#way .rest", "and 47 more nodes")
	p.fits("wide")
}

func TestNamesLabelsAndPathsStayText(t *testing.T) {
	const markup = `"><b id=marked>x</b><img src=x>`
	c := shop()
	c.service("shop", "odd").Spec.Selector["app"] = markup
	c.pod("shop", "a"+markup[:14], "odd", 1)
	c.ingress("odd", "odd.example.com", "/"+markup, "web").Spec.IngressClassName = new(markup)
	p := c.openMap(t)
	p.has("#boxes strong", "odd")
	p.show("lists")
	p.has("#problems .cause", markup)
	p.has("#clients strong", markup[:14])
	p.has("section .ingress strong", markup)
	p.has("section .ingress .thing", markup)
	p.has("#edges title", markup)
	p.press("ingress/shop/odd/0")
	p.has("#way", markup)
	p.enter("to", markup)
	p.Key(t, "Enter")
	p.has("#answer", "<img src=x>")
	if made := p.Eval(t, `document.querySelectorAll("#marked, main img").length`); made != "0" {
		t.Errorf("%s elements were made of text", made)
	}
	if got := p.Eval(t, `try { document.body.innerHTML = "<b>"; "allowed" } catch { "refused" }`); got != "refused" {
		t.Error("the page's policy lets its scripts turn text into markup")
	}
}
