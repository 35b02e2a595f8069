package record

import (
	"fmt"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/model"
)

func TestClientsCannotAddSeriesWithoutEnd(t *testing.T) {
	c := newClassMetrics(model.ControllerMetrics{IncludeUndefinedHosts: true}, nil)
	for n := range 3 * maxLabelSets {
		c.Observe(&RequestSample{Status: 404, Method: fmt.Sprint("M", n), Host: fmt.Sprint(n, ".test")})
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(prometheus.CollectorFunc(c.Collect))
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	var series int
	var requests float64
	for _, f := range families {
		if f.GetName() == NginxMetricPrefix+"requests" {
			for _, m := range f.Metric {
				series, requests = series+1, requests+m.Counter.GetValue()
			}
		}
	}
	if series != maxLabelSets+1 || requests != 3*maxLabelSets {
		t.Errorf("%d series count %v requests", series, requests)
	}
}

func TestAClientCannotEndALineOfTheLog(t *testing.T) {
	for how, want := range map[model.LogEscape]string{
		model.EscapeHex: `a\x0D\x0A\x01\x22`, model.EscapeJSON: `a\r\n\u0001\"`, model.EscapeNone: `a\x0D\x0A` + "\x01\"",
	} {
		if got := string(appendEscaped(nil, "a\r\n\x01\"", how)); got != want {
			t.Errorf("escape %d: %q, want %q", how, got, want)
		}
	}
}
