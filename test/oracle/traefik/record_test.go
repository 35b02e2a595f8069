package traefik

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"sigs.k8s.io/yaml"
)

var original = flag.String("original", "", "path of a Traefik binary; record its answers in testdata/requests.txt")

const (
	recordingFile = "testdata/requests.txt"
	droppedFile   = "testdata/dropped.txt"
	repeats       = 8 // enough for a weighted round robin to reach every backend
	webAddr       = "127.0.0.1:8000"
	websecureAddr = "127.0.0.1:8443"
)

// traefikSettings are the defaults of Traefik's Helm chart, except that Traefik does not contact its makers.
var traefikSettings = []string{
	"--entrypoints.web.address=" + webAddr,
	"--entrypoints.websecure.address=" + websecureAddr,
	"--entrypoints.websecure.http.tls=true",
	"--providers.kubernetescrd.allowemptyservices=true",
	"--providers.kubernetescrd.allowcrossnamespace=false",
	"--providers.kubernetescrd.allowexternalnameservices=false",
	"--api.dashboard=true",
	"--global.checknewversion=false",
	"--global.sendanonymoususage=false",
}

func TestRecord(t *testing.T) {
	requireTraefik(t)

	version := startTraefik(t, serveAPI(t, loadCluster(t, readManifests(t))))
	client := entryPointClient()
	waitForRoutes(t, client, "http://shop.example.com/", "https://shop.example.com/")

	record(t, client, version, recordingFile)
	record(t, client, version, droppedFile)
}

// requireTraefik skips the test without a Traefik binary, and fails it if Traefik could reach a network.
func requireTraefik(t *testing.T) {
	if *original == "" {
		t.Skip("recording needs a Traefik binary; pass -original PATH as shown in doc.go")
	}
	interfaces, err := net.Interfaces()
	failOn(t, "list the interfaces", err)
	if len(interfaces) != 1 || interfaces[0].Name != "lo" || interfaces[0].Flags&net.FlagUp == 0 {
		t.Fatal("lo is down or is not the only interface; run the test with `unshare -n` as shown in doc.go")
	}
}

// record requests the URLs in a file, and rewrites the file with the answers.
func record(t *testing.T, client *http.Client, version, file string) {
	previous, err := os.ReadFile(file)
	failOn(t, "read the URLs", err)

	var text strings.Builder
	fmt.Fprintf(&text, "# Recorded from Traefik %s with cluster.yaml and these settings:\n", version)
	fmt.Fprintf(&text, "#   %s\n", strings.Join(traefikSettings, "\n#   "))
	fmt.Fprintf(&text, "# URL, status, and the Services that answered in %d repeats of a GET.\n", repeats)
	for line := range strings.Lines(string(previous)) {
		if fields := strings.Fields(line); len(fields) > 0 && !strings.HasPrefix(line, "#") {
			fmt.Fprintln(&text, recordURL(t, client, fields[0]))
		}
	}
	failOn(t, "write the recording", os.WriteFile(file, []byte(text.String()), 0o644))
}

func failOn(t *testing.T, action string, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%s: %v", action, err)
	}
}

// resource has the fields that are needed to derive EndpointSlices.
type resource struct {
	APIVersion string
	Kind       string
	Metadata   struct{ Name, Namespace string }
	Spec       struct {
		Selector json.RawMessage // Services and Deployments use different types
		Ports    []struct{ Name string }
		Template struct {
			Metadata struct{ Labels map[string]string }
		}
	}
}

// oldGroup is the prefix of the resources in the API group of Traefik 2.
const oldGroup = "traefik.containo.us/"

func readManifests(t *testing.T) string {
	cluster, err := os.ReadFile("testdata/cluster.yaml")
	failOn(t, "read the manifests", err)
	dropped, err := os.ReadFile("testdata/dropped.yaml")
	failOn(t, "read the manifests", err)
	return string(cluster) + "---\n" + string(dropped)
}

// loadCluster returns the objects as JSON, keyed by their resource, such as "services". It also starts the backends.
func loadCluster(t *testing.T, manifests string) map[string][]string {
	resources, kinds := map[string][]string{}, map[string][]resource{}
	for document := range strings.SplitSeq(manifests, "\n---\n") {
		object, err := yaml.YAMLToJSONStrict([]byte(document))
		failOn(t, "parse "+document, err)
		var m resource
		failOn(t, "decode "+document, json.Unmarshal(object, &m))
		resource := strings.ToLower(m.Kind) + "s"
		if strings.HasPrefix(m.APIVersion, oldGroup) {
			resource = oldGroup + resource
		}
		resources[resource] = append(resources[resource], string(object))
		kinds[m.Kind] = append(kinds[m.Kind], m)
	}
	for _, service := range kinds["Service"] {
		if !selectsPods(t, service, kinds["Deployment"]) {
			continue
		}
		for _, port := range service.Spec.Ports {
			slice := startBackend(t, service.Metadata.Namespace, service.Metadata.Name, port.Name)
			resources["endpointslices"] = append(resources["endpointslices"], slice)
		}
	}
	return resources
}

func selectsPods(t *testing.T, service resource, deployments []resource) bool {
	if service.Spec.Selector == nil {
		return false
	}
	var selector map[string]string
	failOn(t, "decode the selector of "+service.Metadata.Name, json.Unmarshal(service.Spec.Selector, &selector))
	return slices.ContainsFunc(deployments, func(deployment resource) bool {
		for key, value := range selector {
			if deployment.Spec.Template.Metadata.Labels[key] != value {
				return false
			}
		}
		return deployment.Metadata.Namespace == service.Metadata.Namespace
	})
}

// startBackend returns the EndpointSlice of a new backend. The backend also names its Service in a header, because
// the body of a response may come from Traefik itself.
func startBackend(t *testing.T, namespace, service, portName string) string {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Backend", namespace+"/"+service)
		fmt.Fprint(w, namespace+"/"+service)
	}))
	t.Cleanup(backend.Close)
	addr := backend.Listener.Addr().(*net.TCPAddr)
	return fmt.Sprintf(`{
		"metadata": {"namespace": %q, "name": "%s-%d", "labels": {"kubernetes.io/service-name": %[2]q}},
		"addressType": "IPv4", "ports": [{"name": %[4]q, "port": %[3]d}],
		"endpoints": [{"addresses": [%[5]q], "conditions": {"ready": true, "serving": true}}]}`,
		namespace, service, addr.Port, portName, addr.IP)
}

// serveAPI returns the URL of a Kubernetes API whose objects never change. A list needs no kind, because client-go
// knows which type it asked for.
func serveAPI(t *testing.T, resources map[string][]string) string {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if r.URL.Query().Has("watch") {
			w.(http.Flusher).Flush()
			<-r.Context().Done()
			return
		}
		resource := path.Base(r.URL.Path)
		if strings.Contains(r.URL.Path, oldGroup) {
			resource = oldGroup + resource
		}
		items := strings.Join(resources[resource], ",")
		fmt.Fprintf(w, `{"metadata": {"resourceVersion": "1"}, "items": [%s]}`, items)
	}))
	t.Cleanup(api.Close)
	return api.URL
}

// startTraefik returns the version of Traefik, which runs until the test ends.
func startTraefik(t *testing.T, apiURL string) string {
	output, err := exec.CommandContext(t.Context(), *original, "version").Output()
	failOn(t, "read the version of Traefik", err)
	words := strings.Fields(string(output))
	if len(words) < 2 || words[0] != "Version:" {
		t.Fatalf("%s does not print a version like Traefik: %q", *original, output)
	}
	args := append([]string{"--providers.kubernetescrd.endpoint=" + apiURL, "--log.nocolor"}, traefikSettings...)
	traefik := exec.CommandContext(t.Context(), *original, args...)
	// The fake API cannot stream lists. The environment is not inherited, because KUBECONFIG would select another API.
	traefik.Env = []string{"KUBE_FEATURE_WatchListClient=false"}
	traefik.Stdout = t.Output()
	traefik.Stderr = traefik.Stdout
	failOn(t, "start Traefik", traefik.Start())
	t.Cleanup(func() { _ = traefik.Wait() }) // the test's context has killed it
	return words[1]
}

// entryPointClient picks the entry point by the scheme of a URL. The host and port only appear in the request.
func entryPointClient() *http.Client {
	return &http.Client{
		Timeout:       5 * time.Second,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{
			DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, network, webAddr)
			},
			DialTLSContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
				host, _, _ := net.SplitHostPort(addr)
				// Traefik serves its self-signed default certificate.
				dialer := tls.Dialer{Config: &tls.Config{ServerName: host, InsecureSkipVerify: true}}
				return dialer.DialContext(ctx, network, websecureAddr)
			},
		},
	}
}

// waitForRoutes needs only one URL for each entry point, because Traefik applies all IngressRoutes to it at once.
func waitForRoutes(t *testing.T, client *http.Client, urls ...string) {
	deadline := time.Now().Add(30 * time.Second)
	for _, url := range urls {
		for {
			status, _, err := sendRequest(client, url)
			if status == http.StatusOK {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("Traefik does not route %s: status %d, error %v", url, status, err)
			}
			time.Sleep(200 * time.Millisecond)
		}
	}
}

func recordURL(t *testing.T, client *http.Client, url string) string {
	statuses, backends := map[int]bool{}, map[string]bool{}
	for range repeats {
		status, backend, err := sendRequest(client, url)
		failOn(t, "send a request", err)
		statuses[status], backends[backend] = true, true
	}
	codes := slices.Sorted(maps.Keys(statuses))
	if len(codes) > 1 {
		t.Fatalf("%s answers with the statuses %v, but a line of the recording has only one", url, codes)
	}
	return fmt.Sprintf("%s %d %s", url, codes[0], strings.Join(slices.Sorted(maps.Keys(backends)), ","))
}

func sendRequest(client *http.Client, url string) (status int, backend string, err error) {
	response, err := client.Get(url)
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()
	_, err = io.Copy(io.Discard, response.Body)
	return response.StatusCode, cmp.Or(response.Header.Get("X-Backend"), "-"), err
}
