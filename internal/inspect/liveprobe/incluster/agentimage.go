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

// imageError means that an image could not be pulled or started, or that its command failed.
type imageError string

func (e imageError) Error() string { return string(e) + "; " + probeImageAdvice }

// currentImage returns the image for the next probe container.
func (p *prober) currentImage() string { return cmp.Or(p.AgentImage, p.Image) }

// fallBackToBusybox switches to the busybox image if err shows that minato's image failed, and reports whether it
// switched. minato's image may be too old, or need a pull secret that the client's namespace lacks.
func (p *prober) fallBackToBusybox(err error) bool {
	cause, failed := errors.AsType[imageError](err)
	if !failed || p.AgentImage == "" {
		return false
	}

	p.Notify(fmt.Sprintf("%.300s; using %s instead", string(cause), p.Image))
	p.AgentImage = ""
	return true
}

// agentArgv returns the command line that makes minato-agent handle a ProbeRequest.
func agentArgv(o liveprobe.ProbeRequest) []string {
	text, _ := json.Marshal(o) // cannot fail for this type
	return []string{controlsocket.PodBinary, "--" + liveprobe.RequestFlag + "=" + string(text)}
}

// agentCommand returns the command line that runs the steps in minato's image.
func agentCommand(s liveprobe.Steps, delay time.Duration) []string {
	return agentArgv(liveprobe.ProbeRequest{Steps: &s, Delay: delay})
}

// parseAgentOutput decodes the output of agentCommand.
func parseAgentOutput(s liveprobe.Steps, output string) (liveprobe.Observations, error) {
	var r liveprobe.ProbeResponse
	err := json.Unmarshal([]byte(output), &r)
	if err != nil || len(r.Backends) != len(s.Backends) {
		return liveprobe.Observations{}, fmt.Errorf("the probe printed %.200q", liveprobe.StripControlChars(output))
	}
	return r.Observations, nil
}
