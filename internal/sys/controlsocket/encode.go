package controlsocket

import (
	"encoding/json"
	"fmt"
	"io"

	"sigs.k8s.io/yaml"
)

// Encode writes v as YAML if output is OutputYAML, and as JSON otherwise. Both use the JSON field names.
func Encode(w io.Writer, output string, v any) error {
	if output != OutputYAML {
		return json.NewEncoder(w).Encode(v)
	}
	text, err := yaml.Marshal(v)
	if err != nil {
		return fmt.Errorf("write as YAML: %w", err)
	}
	_, err = w.Write(text)
	return err
}
