package facts

// Protection describes what restricts the clients of a URL or of a Service port.
type Protection struct {
	Allowlist []string // the admitted address ranges; empty admits all
	HasLogin  bool     // clients need a password, a token or a certificate
	// Recognized names the settings that seem to restrict access, but that minato does not evaluate.
	Recognized []string
	// IsIncomplete is true if a setting has an unknown value, or refers to an object that is not in the files.
	IsIncomplete bool
}

// Add adds the restrictions of other to p.
func (p *Protection) Add(other Protection) {
	p.Allowlist = append(p.Allowlist, other.Allowlist...)
	p.HasLogin = p.HasLogin || other.HasLogin
	p.Recognized = append(p.Recognized, other.Recognized...)
	p.IsIncomplete = p.IsIncomplete || other.IsIncomplete
}
