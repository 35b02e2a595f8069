package ingress

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"

	"minato/internal/gather/manifest"
	"minato/internal/model"
)

var update = flag.Bool("update", false, "write the results into testdata")

// test/integration/chart renders values.yaml, and the tests of minato-agent read the result.
func TestTheReportAndTheValuesOfAnInstallation(t *testing.T) {
	const folder = "testdata/"
	m, err := CheckFiles(t.Context(), manifest.Input{Paths: []string{folder + "cluster.yaml"}}, model.IngressPolicy{})
	if err != nil || len(m.Errors) > 0 {
		t.Fatal(err, m.Errors)
	}
	for file, write := range map[string]func(io.Writer) error{"report.txt": m.WriteText, "values.yaml": m.WriteValues} {
		var got strings.Builder
		if err := write(&got); err != nil {
			t.Fatal(err)
		}
		if *update {
			if err := os.WriteFile(folder+file, []byte(got.String()), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		want, err := os.ReadFile(folder + file)
		if diff := gocmp.Diff(string(want), got.String()); err != nil || diff != "" {
			t.Errorf("%s (-want +got): %v\n%s", file, err, diff)
		}
	}
}

// controllerPod is a pod in namespace edge. spec goes on after the name and the image of its container.
func controllerPod(name, spec string) string {
	return fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {namespace: edge, name: %s, labels: {app: %[1]s}},
  spec: {containers: [{name: c, image: "rancher/nginx-ingress-controller:v1", %s}]}}`, name, spec)
}

func ingressClass(name, controller string) string {
	return fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: %s},
  spec: {controller: %s}}`, name, controller)
}

// site is Ingress shop/site, with its class in the field, in the annotation, or in both.
func site(field, annotation string) string {
	if annotation != "" {
		annotation = "kubernetes.io/ingress.class: " + annotation
	}
	return fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress,
  metadata: {namespace: shop, name: site, annotations: {%s}},
  spec: {ingressClassName: %s, rules: [{host: site.example.com, http: {paths: [{path: /, pathType: Prefix,
    backend: {service: {name: web, port: {number: 80}}}}]}}]}}`, annotation, cmp.Or(field, "null"))
}

func TestInstallationsInFiles(t *testing.T) {
	type all = []string
	usual, plain, web := ingressClass("nginx", "k8s.io/ingress-nginx"), controllerPod("a", ""), site("nginx", "")
	with := func(args string) string { return controllerPod("a", "args: ["+args+"]") }
	inner := all{ingressClass("inner", "k8s.io/inner"), controllerPod("b", "args: [--controller-class=k8s.io/inner]")}
	for name, c := range map[string]struct {
		files       all
		lossless    bool
		says, lacks string
	}{
		"an Ingress alone": {files: all{web}, lossless: true, says: "not read: Service shop/web: not in the files"},
		"on one machine, the class gets its own address": {files: all{usual, plain, web}, lossless: true,
			says: "--take-over-class=minato \\\n  --take-over-class=nginx"},
		"a misspelled Service fails as with ingress-nginx": {lossless: true, says: "- there is no Service shop/web",
			files: all{web, `{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: wep},
  spec: {ports: [{port: 80}]}}`}},
		"no flag for a ConfigMap": {files: all{usual, plain, web}, lossless: true, says: "take-over-configmap: none"},
		"a ConfigMap that is not in the files": {files: all{usual, with("--configmap=edge/x"), web},
			says: "differs  shop/site"},
		"ports that are not in the files": {files: all{usual, with("--tcp-services-configmap=edge/tcp"), web},
			says: "do not consider the content of ConfigMap edge/tcp"},
		"two classes of one controller, as in MicroK8s": {lossless: true, says: "take-over-class: public,nginx\n",
			files: all{usual, ingressClass("public", "k8s.io/ingress-nginx"), with("--ingress-class=public, ' '"), web}},
		"a class by its name": {lossless: true, says: "works    shop/site",
			files: all{ingressClass("nginx", "example.com/other"), with("--ingress-class-by-name"), web}},
		"no class, as in kind": {files: all{usual, with("--watch-ingress-without-class"), site("", "")}, lossless: true,
			says: "works    shop/site"},
		"another namespace": {files: all{usual, with("--watch-namespace=edge"), web}, lossless: true,
			says: "because of the flag --watch-namespace"},
		"the class of another program": {lossless: true, says: `class "t" are not listed`, lacks: "shop/site",
			files: all{usual, plain, ingressClass("t", "traefik.io/ingress-controller"), site("t", "")}},
		"a class that nobody serves": {files: all{usual, plain, site("old", "")}, says: "so the values leave it out",
			lacks: "take-over-class: old"},
		"an annotation that two controllers accept": {files: append(all{usual, plain, site("", "nginx")}, inner...),
			says: "Pod edge/b serves it, but", lacks: "inner,nginx"},
		"a shell": {lossless: true, says: "- --default-ssl-certificate=edge/all\n", files: all{usual, web,
			controllerPod("a", `command: [sh, -c,
  "exec /nginx-ingress-controller --default-ssl-certificate=$POD_NAMESPACE/all"]`)}},
		"a variable of a ConfigMap": {lossless: true, says: "--watch-namespace=shop", files: all{usual, web,
			`{apiVersion: v1, kind: ConfigMap, metadata: {namespace: edge, name: env}, data: {NS: shop}}`,
			controllerPod("a", `args: ["--watch-namespace=$(NS)"], envFrom: [{configMapRef: {name: env}}]`)}},
		"an unknown variable": {files: all{usual, with(`"--publish-status-address=$(IP)"`), web}, says: "value is unknown"},
		"an unknown variable in the name of the ConfigMap": {files: all{usual, with(`"--configmap=$(NS)/x"`), web},
			says: "differs  shop/site", lacks: "none"},
		"a controller without any class": {says: "has no class that minato could take over", files: all{site("", ""),
			ingressClass("nginx", "example.com/other"), with("--watch-ingress-without-class")}},
		"a load balancer that terminates TLS": {says: "does not map port 80 to HTTP", files: all{usual, plain, web,
			`{apiVersion: v1, kind: Service, metadata: {namespace: edge, name: a},
  spec: {selector: {app: a}, ports: [{port: 443, targetPort: 80}]}}`}},
		"an unusual host port": {says: "ingress-nginx has 8080 for 80",
			files: all{usual, web, controllerPod("a", "ports: [{containerPort: 80, hostPort: 8080}]")}},
		"pods with the same flags": {files: all{usual, web, plain, controllerPod("b", "")}, lossless: true,
			says: "replicas: 2", lacks: "nginx-2"},
		"the controller of F5": {lossless: true, says: "no ingress-nginx was found",
			files: all{web, strings.Replace(plain, "rancher/nginx-ingress-controller", "nginx/nginx-ingress", 1)}},
	} {
		t.Run(name, func(t *testing.T) {
			files := strings.NewReader("---\n" + strings.Join(c.files, "\n---\n"))
			m, err := CheckFiles(t.Context(), manifest.Input{Paths: []string{"-"}, Stdin: files}, model.IngressPolicy{})
			var text strings.Builder
			if err = cmp.Or(err, m.WriteText(&text)); err != nil || len(m.Errors) > 0 {
				t.Fatal(err, m.Errors)
			}
			if got := text.String(); m.IsLossless() != c.lossless || !strings.Contains(got, c.says) ||
				c.lacks != "" && strings.Contains(got, c.lacks) {
				t.Errorf("want lossless: %t, with %q and without %q; got\n%s", c.lossless, c.says, c.lacks, got)
			}
		})
	}
}
