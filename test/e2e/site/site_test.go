//go:build linux

package site

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"minato/test/kit/netnstest"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// build builds the manual of a checkout into a new directory.
func build(t *testing.T, checkout string) (dir, output string, err error) {
	t.Helper()
	dir = t.TempDir()
	cmd := exec.Command(testenv.RequireBinary(t, "mkdocs"), "build", "--config-file", checkout+"/deploy/site/mkdocs.yml",
		"--site-dir", dir)
	cmd.Env = append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1")
	out, err := cmd.CombinedOutput()
	return dir, string(out), err
}

func TestABrokenLinkFailsTheBuild(t *testing.T) {
	for target, complaint := range map[string]string{
		"page.md#two-words": "",
		"../outside.yaml":   "",
		"missing.md":        "missing.md",
		"../missing.yaml":   "missing.yaml",
		"page.md#missing":   "no such heading",
		"#missing":          "no such heading",
	} {
		checkout := t.TempDir()
		err := os.CopyFS(checkout+"/deploy/site", os.DirFS("../../../deploy/site"))
		if err != nil || os.Mkdir(checkout+"/docs", 0o755) != nil {
			t.Fatal("copy the settings:", err)
		}
		for file, text := range map[string]string{"docs/README.md": "# Home\n\n## Part\n\n[a page](page.md)\n",
			"docs/page.md": "# Page\n\n## Two `words`\n\n[a link](" + target + ")\n", "outside.yaml": "{}"} {
			if err := os.WriteFile(filepath.Join(checkout, file), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if _, out, err := build(t, checkout); (err != nil) != (complaint != "") || !strings.Contains(out, complaint) {
			t.Errorf("a link to %s: got %v, want the complaint %q:\n%s", target, err, complaint, out)
		}
	}
}

func TestTheSiteHasTheColorsOfTheDashboard(t *testing.T) {
	site, errSite := os.ReadFile("../../../deploy/site/theme/site.css")
	dashboard, errDashboard := os.ReadFile("../../../internal/inspect/dashboard/page/style.css")
	colors := regexp.MustCompile(`(#\w+); /\* (--\w+) \*/`).FindAllStringSubmatch(string(site), -1)
	if errSite != nil || errDashboard != nil || len(colors) == 0 {
		t.Fatalf("found no colors: %v, %v", errSite, errDashboard)
	}

	for _, color := range colors {
		if definition := color[2] + ": " + color[1]; !strings.Contains(string(dashboard), definition) {
			t.Errorf("the dashboard has no %q", definition)
		}
	}
}

var (
	foreign = regexp.MustCompile(`<(?:link|script|img|iframe)[^>]* (?:href|src)="(?:\w+:)?//[^"]*`)
	diagram = regexp.MustCompile(`<img[^>]* src="[^"]*\.svg"`)
)

func TestTheSite(t *testing.T) {
	dir, out, err := build(t, "../../..")
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	var illustrated []string
	for _, pattern := range []string{"*.html", "*/*.html", "*/*/*.html", "*/*/*/*.html"} {
		pages, _ := filepath.Glob(filepath.Join(dir, pattern))
		for _, page := range pages {
			html, err := os.ReadFile(page)
			if found := foreign.Find(html); err != nil || found != nil {
				t.Errorf("%s loads from another host: %s %v", page, found, err)
			}
			if diagram.Match(html) {
				illustrated = append(illustrated, strings.TrimPrefix(page, dir))
			}
		}
	}
	if len(illustrated) < 5 {
		t.Fatalf("found diagrams only in %q", illustrated)
	}

	ns := netnstest.NewNamespace(t, "browser")
	l, err := ns.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: http.FileServer(http.Dir(dir))}}
	server.Start()
	t.Cleanup(server.Close)
	browser := world.BrowseIn(t, ns, "about:blank")
	open := func(t *testing.T, page string) {
		t.Helper()
		browser.Open(t, server.URL+page)
		browser.Until(t, fmt.Sprintf(`location.href === %q && document.readyState === "complete"`, server.URL+page))
	}

	t.Run("the search finds the terms of operators among its first three pages", func(t *testing.T) {
		open(t, "/")
		for query, page := range map[string]string{
			"SNAT":                                "concepts/traffic-policies.html",
			"mTLS":                                "guides/https.html",
			"leader election":                     "operate/production.html",
			"high availability":                   "operate/production.html",
			"RBAC":                                "operate/security.html",
			"minato.io/shares":                    "reference/annotations.html",
			"error: ImagePullBackOff":             "operate/troubleshooting.html",
			"mounting host directories into pods": "guides/volumes.html",
			"pinging":                             "guides/loadbalancer.html",
			"why is SessionAffinity not working?": "concepts/traffic-policies.html",
			"resolv.conf":                         "guides/dns.html",
			"keepaliv":                            "guides/control-plane.html", // not typed to its end
			"proxy-body-size":                     "reference/ingress/annotations.html",
		} {
			browser.Eval(t, `document.forms.search.reset(); document.forms.search.query.focus()`)
			browser.Key(t, "End") // the theme searches when a key is released
			browser.Until(t, `document.querySelector(".md-search-result__meta").textContent === "Type to start searching"`)
			browser.Type(t, query)
			browser.Key(t, "End")
			found := browser.Until(t, `[...document.querySelectorAll(".md-search-result__item > a:first-child")]
				.slice(0, 3).map(a => a.pathname).join(" ")`)
			browser.Screenshot(t, "search-"+filepath.Base(page))
			if !strings.Contains(found, page) {
				t.Errorf("%q finds %s, want %s", query, found, page)
			}
		}
	})

	t.Run("diagrams keep their size on a phone", func(t *testing.T) {
		browser.Resize(t, 390, 800)
		for scheme, palette := range map[string]string{"light": "default", "dark": "slate"} {
			browser.Prefer(t, scheme)
			browser.Eval(t, "localStorage.clear()") // the theme remembers its palette
			for _, page := range illustrated {
				open(t, page)
				browser.Until(t, fmt.Sprintf("document.body.dataset.mdColorScheme === %q", palette))
				browser.Screenshot(t, scheme+strings.ReplaceAll(page, "/", "-"))
				if bad := browser.Eval(t, `[...document.querySelectorAll("article img[src$='.svg']")]
					.filter(i => !i.alt || !i.naturalWidth || i.width < 0.8 * i.naturalWidth).map(i => i.src).join(" ")`); bad != "" {
					t.Errorf("missing, without a text, or shrunk by more than a fifth: %s", bad)
				}
			}
		}
	})
}
