package facts

// Webhook is an admission webhook that the API server reaches through a Service.
type Webhook struct {
	Name           string
	Port           uint16 // the Service port
	IgnoresFailure bool   // failurePolicy is Ignore
}
