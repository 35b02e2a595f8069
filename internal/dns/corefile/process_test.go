package corefile_test

import (
	"fmt"
	"testing"

	"minato/internal/dns/corefile"
)

func TestAPodReadsTheDirectivesOfTheProcess(t *testing.T) {
	for text, want := range map[string]string{
		"health {\nlameduck 5s\n}\nready\nprometheus :9153": "{[:8080 :8181 :9153] 5s} 0",
		"health [::1]:8091\r\n\tprometheus\r":               "{[[::1]:8091 localhost:9153] 0s} 0",
		"health 8080\nready :http":                          "{[] 0s} 2",
		"health {\nlameduck 5m\n}":                          "{[:8080] 30s} 1",
		"health {\nlameduck\n}":                             "{[:8080] 0s} 1",
	} {
		c, err := corefile.Parse(". {\n"+text+"\n}", nil, corefile.Environment{Domain: "cluster.local", InPod: true})
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(c.Process, len(c.Warnings)); got != want {
			t.Errorf("%q: the settings and the number of warnings are %s, want %s", text, got, want)
		}
	}
}
