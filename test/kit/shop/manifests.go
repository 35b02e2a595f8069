//go:build linux

package shop

import (
	_ "embed"
	"strings"
	"testing"
	"text/template"
)

// workload is a Deployment with one pod, and its Service.
type workload struct {
	Namespace, Name  string
	Port, TargetPort int
	Node             string            // is fixed, so that a dead node always takes the same pods with it
	Calls            map[string]string // the callees' addresses, by the prefix of their environment variables
	TLS              bool
}

// The addresses that the workloads call.
const (
	adAddress             = "boutique-adservice:9555"
	cartAddress           = "boutique-cartservice:7070"
	catalogAddress        = "boutique-productcatalogservice:3550"
	checkoutAddress       = "boutique-checkoutservice:5050"
	currencyAddress       = "boutique-currencyservice:7000"
	emailAddress          = "boutique-emailservice:5000"
	paymentAddress        = "boutique-paymentservice:50051"
	recommendationAddress = "boutique-recommendationservice:8080"
	redisAddress          = "boutique-redis-cart.data:6379"
	shippingAddress       = "boutique-shippingservice:50052"
)

// VictimNode is the node that dies. No caller runs there, so all of them can still report their calls.
const VictimNode = "node2"

var workloads = []workload{
	{Namespace: "shop", Name: "boutique-frontend", Port: 80, TargetPort: 8080, Node: "node1", Calls: map[string]string{
		"AD": adAddress, "CART": cartAddress, "CATALOG": catalogAddress, "CHECKOUT": checkoutAddress,
		"CURRENCY": currencyAddress, "RECOMMENDATION": recommendationAddress, "SHIPPING": shippingAddress,
	}},
	{Namespace: "shop", Name: "boutique-mobileapi", Port: 443, TargetPort: 8443, Node: "node3", TLS: true,
		Calls: map[string]string{"CART": cartAddress, "CATALOG": catalogAddress}},
	{Namespace: "shop", Name: "boutique-checkoutservice", Port: 5050, TargetPort: 5050, Node: "node3",
		Calls: map[string]string{
			"CART": cartAddress, "CATALOG": catalogAddress, "CURRENCY": currencyAddress, "EMAIL": emailAddress,
			"PAYMENT": paymentAddress, "SHIPPING": shippingAddress,
		}},
	{Namespace: "shop", Name: "boutique-cartservice", Port: 7070, TargetPort: 7070, Node: "node1",
		Calls: map[string]string{"REDIS": redisAddress}},
	{Namespace: "shop", Name: "boutique-recommendationservice", Port: 8080, TargetPort: 8080, Node: "node3",
		Calls: map[string]string{"CATALOG": catalogAddress}},
	{Namespace: "shop", Name: "boutique-productcatalogservice", Port: 3550, TargetPort: 3550, Node: "node1"},
	{Namespace: "shop", Name: "boutique-currencyservice", Port: 7000, TargetPort: 7000, Node: "node3"},
	{Namespace: "shop", Name: "boutique-paymentservice", Port: 50051, TargetPort: 50051, Node: "node1"},
	{Namespace: "shop", Name: "boutique-shippingservice", Port: 50052, TargetPort: 50052, Node: "node3"},
	{Namespace: "shop", Name: "boutique-emailservice", Port: 5000, TargetPort: 8080, Node: VictimNode},
	{Namespace: "shop", Name: "boutique-adservice", Port: 9555, TargetPort: 9555, Node: VictimNode},
	{Namespace: "data", Name: "boutique-redis-cart", Port: 6379, TargetPort: 6379, Node: "node3"},
}

// gatewayAddress is in the address pool of both kinds of cluster.
const gatewayAddress = "172.30.0.210"

//go:embed shop.yaml.tmpl
var manifestTemplate string

// manifests returns all objects of the shop. The certificate and its key are those of the backend with TLS, as PEM.
func manifests(t *testing.T, certificate, key string) string {
	t.Helper()
	values := struct {
		Workloads                               []workload
		Image, GatewayAddress, Certificate, Key string
	}{workloads, imageName, gatewayAddress, certificate, key}

	var text strings.Builder
	if err := template.Must(template.New("shop").Parse(manifestTemplate)).Execute(&text, values); err != nil {
		t.Fatal(err)
	}
	return text.String()
}
