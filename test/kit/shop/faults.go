//go:build linux

package shop

import (
	"fmt"
	"regexp"
	"strings"

	"minato/internal/model"
	"minato/internal/model/observed"
)

// fault is one way to break the shop.
type fault struct {
	name          string
	plant, repair string  // shell commands
	symptom       symptom // shows that the fault is in effect

	object string   // must be in the subject or the cause of the problem
	words  []string // regular expressions, all of which the cause must match, in any case

	allViews bool // take a screenshot at each width and in each color scheme
}

// symptom is a call that fails.
type symptom struct {
	caller, callee string
	result         string // a regular expression
}

// The results of calls that get no response.
const (
	refused  = "connection refused"
	timedOut = "Timeout exceeded|i/o timeout"
	noAnswer = refused + "|" + timedOut + "|no route to host"
)

func faults(c Cluster) []fault {
	return []fault{{
		name:    "selector",
		plant:   replace("service/boutique-paymentservice", "/spec/selector/app", `"boutique-payments"`),
		repair:  replace("service/boutique-paymentservice", "/spec/selector/app", `"boutique-paymentservice"`),
		symptom: symptom{"boutique-checkoutservice", paymentAddress, refused},
		object:  "shop/boutique-paymentservice",
		words:   []string{"selector", "matches no pod"},
	}, {
		name:    "port",
		plant:   replace("service/boutique-shippingservice", "/spec/ports/0/targetPort", "8080"),
		repair:  replace("service/boutique-shippingservice", "/spec/ports/0/targetPort", "50052"),
		symptom: symptom{"boutique-checkoutservice", shippingAddress, refused},
		object:  "shop/boutique-shippingservice",
		words:   []string{"port", "8080"},
	}, {
		name:    "protocol",
		plant:   replace("service/boutique-currencyservice", "/spec/ports/0/protocol", `"UDP"`),
		repair:  replace("service/boutique-currencyservice", "/spec/ports/0/protocol", `"TCP"`),
		symptom: symptom{"boutique-frontend", currencyAddress, noAnswer},
		object:  "shop/boutique-currencyservice",
		words:   []string{"udp"},
	}, {
		name:    "hostname",
		plant:   setCatalogAddress("boutique-productcatalog:3550"),
		repair:  setCatalogAddress(catalogAddress),
		symptom: symptom{"boutique-frontend", "boutique-productcatalog:3550", "no such host"},
		object:  "shop/boutique-frontend",
		words:   []string{`boutique-productcatalog\b`, "no Service|no such|not exist|not resolve"},
	}, {
		name:     "policy",
		plant:    "echo '" + onlyBackups + "' | kubectl apply -f -",
		repair:   "kubectl -n data delete networkpolicy only-backups",
		symptom:  symptom{"boutique-cartservice", redisAddress, noAnswer}, // kube-router rejects, and minato drops
		object:   "data/boutique-redis-cart",
		words:    []string{"NetworkPolicy", "only-backups"},
		allViews: true,
	}, {
		name:    "readiness",
		plant:   behave("boutique-checkoutservice", "unready"),
		repair:  behave("boutique-checkoutservice", "normal"),
		symptom: symptom{"boutique-frontend", checkoutAddress, refused},
		object:  "shop/boutique-checkoutservice",
		words:   []string{"readiness probe"},
	}, {
		name:    "node",
		plant:   c.KillNode,
		repair:  c.StartNode,
		symptom: symptom{"boutique-frontend", adAddress, noAnswer},
		object:  "Node " + VictimNode,
		words:   []string{"not ?ready|heartbeat|unreachable|not (answer|respond)"},
	}, {
		name:    "crash",
		plant:   behave("boutique-emailservice", "crash"),
		repair:  "kubectl -n shop delete pod -l app=boutique-emailservice --wait=false",
		symptom: symptom{"boutique-checkoutservice", emailAddress, refused},
		object:  "shop/boutique-emailservice",
		words:   []string{"crash|exit"},
	}, {
		name:    "5xx",
		plant:   behave("boutique-frontend", "5xx"),
		repair:  behave("boutique-frontend", "normal"),
		symptom: symptom{outside, frontendURL, "^500"},
		object:  "shop/boutique-frontend",
		words:   diagnosis(model.CauseBackendError),
	}, {
		name:    "timeout",
		plant:   behave("boutique-recommendationservice", "hang"),
		repair:  behave("boutique-recommendationservice", "normal"),
		symptom: symptom{outside, recommendationsURL, "^504"},
		object:  "shop/boutique-recommendationservice",
		words:   diagnosis(model.CauseTimeout),
	}, {
		name:    "tls",
		plant:   replace("backendtlspolicy/boutique-mobileapi", "/spec/validation/hostname", `"mobile.example.com"`),
		repair:  replace("backendtlspolicy/boutique-mobileapi", "/spec/validation/hostname", `"mobileapi.example.com"`),
		symptom: symptom{outside, mobileURL, "^50[23]"},
		object:  "shop/boutique-mobileapi",
		words:   diagnosis(model.CauseTLS),
	}, {
		name:    "address",
		plant:   replace("gateway/boutique-edge", "/spec/addresses/0/value", `"192.0.2.50"`),
		repair:  replace("gateway/boutique-edge", "/spec/addresses/0/value", `"`+gatewayAddress+`"`),
		symptom: symptom{outside, mobileURL, noAnswer},
		object:  "shop/boutique-edge",
		words:   []string{"no address", `192\.0\.2\.50`},
	}}
}

// onlyBackups forgets that the cart needs redis too.
const onlyBackups = `{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", ` +
	`"metadata": {"namespace": "data", "name": "only-backups"}, ` +
	`"spec": {"podSelector": {}, "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "backup"}}}]}]}}`

// replace returns the command that sets a field of an object to a JSON value.
func replace(object, path, value string) string {
	return fmt.Sprintf(`kubectl -n shop patch %s --type=json -p '[{"op": "replace", "path": %q, "value": %s}]'`,
		object, path, value)
}

func setCatalogAddress(address string) string {
	return "kubectl -n shop set env deployment/boutique-frontend CATALOG_SERVICE_ADDR=" + address
}

func behave(deployment, behavior string) string {
	return fmt.Sprintf("kubectl -n shop exec deployment/%s -- /app behave %s", deployment, behavior)
}

// diagnosis returns the words for requests that fail with a cause.
func diagnosis(cause model.ResponseCause) []string {
	return []string{regexp.QuoteMeta(observed.Diagnose(cause).Cause)}
}

// isNamedBy reports whether a problem names the fault's object and its cause.
func (f fault) isNamedBy(p problem) bool {
	if !strings.Contains(p.Subject+" "+p.Cause, f.object) {
		return false
	}
	for _, word := range f.words {
		if !regexp.MustCompile("(?i)" + word).MatchString(p.Cause) {
			return false
		}
	}
	return true
}
