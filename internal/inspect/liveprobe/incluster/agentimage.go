package incluster

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"minato/internal/inspect/liveprobe"
	"minato/internal/sys/controlsocket"
)

// imageError says that an image cannot be pulled or started, or that its program has failed.
type imageError string

func (e imageError) Error() string { return string(e) + "; " + imageAdvice }

// currentImage returns the image of the next container.
func (p *prober) currentImage() string { return cmp.Or(p.AgentImage, p.Image) }

// fallBackToBusybox reports whether minato's image has failed, and changes to busybox then. That image may be too old, or need
// a pull secret that the client's namespace lacks.
func (p *prober) fallBackToBusybox(err error) bool {
	cause, failed := errors.AsType[imageError](err)
	if !failed || p.AgentImage == "" {
		return false
	}
	p.Notify(fmt.Sprintf("%.300s; using %s instead", string(cause), p.Image))
	p.AgentImage = ""
	return true
}

func agentArgv(o liveprobe.ProbeRequest) []string {
	text, _ := json.Marshal(o) // all its fields can be encoded
	return []string{controlsocket.PodBinary, "--" + liveprobe.RequestFlag + "=" + string(text)}
}

// agentCommand is command for minato's image.
func agentCommand(s liveprobe.Steps, delay time.Duration) []string {
	return agentArgv(liveprobe.ProbeRequest{Steps: &s, Delay: delay})
}

// parseAgentOutput is parse for minato's image.
func parseAgentOutput(s liveprobe.Steps, output string) (liveprobe.Observations, error) {
	var r liveprobe.ProbeResponse
	if json.Unmarshal([]byte(output), &r) != nil || len(r.Backends) != len(s.Backends) {
		return liveprobe.Observations{}, fmt.Errorf("the probe printed %.200q", liveprobe.StripControlChars(output))
	}
	return r.Observations, nil
}
