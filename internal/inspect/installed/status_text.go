package installed

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"minato/internal/inspect/report"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/wake"
	"minato/internal/text/layout"
	"minato/internal/text/plural"
)

const (
	// maxPodRows limits the table of pods. A larger cluster shows only leaders and pods with problems or warnings.
	maxPodRows = 50
	// minWatchInterval is the shortest pause between two polls of `status --watch`.
	minWatchInterval = 2 * time.Second
)

// WriteStatus prints the Status for q.Node. With q.Watch, it prints it again after every change until ctx is canceled.
func (c *Cluster) WriteStatus(ctx context.Context, q controlsocket.Query, w io.Writer) (healthy bool, err error) {
	var last string
	for {
		begin := time.Now()
		s, err := c.Status(ctx, q.Node)
		if err != nil {
			return false, err
		}

		// Changes are detected in the text form, even if the output is JSON. The summary would hide most of them then.
		isText := q.Output == controlsocket.OutputText
		text := s.formatForLayout(layout.Layout{Width: q.TerminalWidth, Verbose: q.Verbose || !isText})
		if text != last {
			if last != "" {
				fmt.Fprintln(w)
			}
			last = text
			if isText {
				_, err = io.WriteString(w, text)
			} else {
				err = controlsocket.Encode(w, q.Output, s)
			}
		}

		if err != nil || !q.Watch {
			return s.Healthy, err
		}

		interval := max(minWatchInterval, 2*time.Since(begin)) // poll large clusters less often
		if wake.Sleep(ctx, interval) != nil {
			return true, nil
		}
	}
}

func (s Status) formatForLayout(l layout.Layout) string {
	if l.Verbose {
		return s.formatVerbose()
	}
	var b strings.Builder
	_ = s.buildSummary().Write(&b, l) // writing to a Builder cannot fail
	return b.String()
}

func (s Status) headline() string {
	pods := make([]Pod, len(s.Pods))
	for i, p := range s.Pods {
		pods[i] = p.Pod
	}
	return fmt.Sprintf("%s, %s, agents on %s", strings.TrimSpace("minato "+strings.Join(s.versions(), " and ")),
		plural.Count(len(pods), "pod"), plural.Count(len(groupAgentsByNode(pods)), "node"))
}

func (s Status) formatVerbose() string {
	var b bytes.Buffer
	fmt.Fprintf(&b, "%s; API %s\n\n", s.headline(), s.APIServerURL)
	s.writePods(&b)
	_ = report.WriteComponents(&b, s.Components) // writing to a Buffer cannot fail
	if len(s.Addresses) > 0 {
		b.WriteString("\n")
		t := tabwriter.NewWriter(&b, 0, 0, 3, ' ', 0)
		fmt.Fprintln(t, "ADDRESS\tSERVICES\tANNOUNCED BY")
		for _, a := range s.Addresses {
			fmt.Fprintf(t, "%s\t%s\t%s\n", a.Address, strings.Join(a.Services, ","), formatAnnouncers(a))
		}
		t.Flush()
	}

	_ = report.WriteSessions(&b, s.Sessions)
	if len(s.Problems)+len(s.Warnings)+len(s.NotChecked) > 0 {
		b.WriteString("\n")
	}
	writeLines := func(label string, lines []string) {
		for _, line := range lines {
			fmt.Fprintf(&b, "%s: %s\n", label, line)
		}
	}
	writeLines("problem", s.Problems)
	writeLines("warning", s.Warnings)
	writeLines("not checked", s.NotChecked)
	return b.String()
}

// formatAnnouncers returns the text of the ANNOUNCED BY column for an address.
func formatAnnouncers(a report.Address) string {
	onLAN := "no node: " + a.Reason
	if a.Announced {
		onLAN = strings.TrimSuffix(a.Node+"; "+a.Reason, "; ")
	}
	if a.BGP == nil {
		return onLAN
	}

	byBGP := "BGP: no node: " + a.BGP.Reason
	if a.BGP.Advertised {
		byBGP = formatAdvertisers(a.BGP)
	}
	if a.BGP.BGPOnly {
		return byBGP
	}
	return "LAN: " + onLAN + "; " + byBGP
}

func (s Status) writePods(b *bytes.Buffer) {
	t := tabwriter.NewWriter(b, 0, 0, 3, ' ', 0)
	fmt.Fprintln(t, "NODE\tPOD\tVERSION\tJOBS\tLEADER\tSERVICES\tSTATE")
	omitted := 0
	for _, p := range s.Pods {
		states := p.stateLines()
		version := imageTag(p.Image)
		components := "-"
		leader := "-"
		services := "-"
		if r := p.Report; r != nil {
			version = r.Version
			components = cmp.Or(strings.Join(r.EnabledComponents, ","), "-")
			if r.Serving {
				services = fmt.Sprint(r.NumServices)
			}
			if r.Leader {
				leader = "yes"
			}
		}

		// In a large cluster, omit the healthy pods that have no warning and are not leaders.
		if len(s.Pods) > maxPodRows && p.Healthy && len(states) == 1 && leader == "-" {
			omitted++
			continue
		}

		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", cmp.Or(p.Node, "-"), p.Name, version, components, leader, services,
			states[0])
		for _, state := range states[1:] {
			fmt.Fprintf(t, "\t\t\t\t\t\t%s\n", state)
		}
	}

	t.Flush()
	if omitted > 0 {
		fmt.Fprintf(b, "and %d more, all ok; see --node or -o json\n", omitted)
	}
}

// stateLines returns the lines of the STATE column for the pod.
func (p PodStatus) stateLines() []string {
	lines := p.faultLines()
	if len(lines) == 0 {
		lines = []string{p.State}
	}
	for _, warning := range p.warningLines() {
		lines = append(lines, "warning: "+warning)
	}
	return lines
}

// faultLines lists the faults that the pod reports. It returns nil if the pod counts as healthy anyway, for example
// because it is terminating.
func (p PodStatus) faultLines() (lines []string) {
	if p.Report == nil || p.Healthy {
		return nil
	}
	for _, f := range p.Report.Faults() {
		lines = append(lines, oneLine(f.Part+": "+f.Error))
	}
	return lines
}

// warningLines lists the pod's warnings and the notes of its components.
func (p PodStatus) warningLines() (lines []string) {
	if p.Report == nil {
		return nil
	}
	for _, w := range p.Report.Warnings {
		lines = append(lines, oneLine(w.Part+": "+w.Error))
	}
	for _, c := range p.Report.Components {
		if c.Note != "" {
			lines = append(lines, oneLine(c.Component+": "+c.Note))
		}
	}
	return lines
}

func oneLine(text string) string { return strings.NewReplacer("\n", "; ", "\t", " ").Replace(text) }

// imageTag formats an image's tag, which is shown instead of the version of a pod that did not respond.
func imageTag(image string) string {
	name, _, _ := strings.Cut(image[strings.LastIndex(image, "/")+1:], "@")
	_, tag, _ := strings.Cut(name, ":")
	return "(image " + cmp.Or(tag, "without a tag") + ")"
}
