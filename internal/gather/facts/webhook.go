package facts

// Webhook is an admission webhook that the API server reaches through a Service.
type Webhook struct {
	Name     string
	Port     uint16 // of the Service
	Optional bool   // the API goes on without its answer
}
