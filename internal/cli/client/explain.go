package client

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/query"
	"minato/internal/inspect/remote"
	"minato/internal/migrate/ingress"
	"minato/internal/sys/controlsocket"
)

// explainFlags holds the flags of `minato explain`.
type explainFlags struct {
	query                   explain.Query
	checkAll, allNamespaces bool
	strict, listCalls       bool
	output, base            string
	files                   manifestFlags
	ignoredFindings         []check.IgnoreRule
	target                  Target
	probe                   probeFlags
	text                    textOutput
}

func explainCommand(o *Options) *cobra.Command {
	e := &explainFlags{}
	q := &e.query
	c := &cobra.Command{
		Use:   "explain DEST",
		Short: "Explain where a connection goes, and why",
		Long: "DEST is NAME:PORT, ADDRESS:PORT, a URL, a name, svc/NAME, pod/NAME, ingress/NAME, httproute/NAME (or\n" +
			"another kind of route), gateway/NAME:PORT or gateway/NAME=URL. For the URL of an Ingress or a route,\n" +
			"it shows the backends of the path. It also checks that the node's kernel is programmed as expected.\n" +
			"With --kubeconfig or --context, it explains connections of any other cluster. minato does\n" +
			"not have to be installed.\n" +
			"With -f or -k, it reads manifests or a repository (kustomize, Flux, Argo CD), and needs no cluster.\n" +
			"Exit code 0: delivered; 3: refused; 4: dropped; 5: no such name.\n" +
			"With --strict, exit code 6: the answer is not certain.\n" +
			"With --all, there is no DEST. Exit code 0: nothing found; 3: something is broken; 6: there\n" +
			"are warnings. Advisory findings, such as those about the calls of workloads, count only with --strict\n" +
			"or --base.",
		Example: "  minato explain nginx:80 --from pod/default/debugger\n  minato explain 172.30.0.11:30080 --from lan\n" +
			"  minato explain https://shop.example.com/cart --from lan\n" +
			"  minato explain web.shop:80 --from deploy/cart -n shop --context production\n  minato explain --all -A\n" +
			"  minato explain --all -f . --strict -o github\n  minato explain --all -k overlays/prod\n" +
			"  minato explain --all -f . --helm --helm-download\n  minato explain --all -f . --base ../main -o markdown",
		RunE: func(c *cobra.Command, args []string) error {
			if err := cmp.Or(e.parseArgs(args), e.validateBase(c), e.probe.validate(c)); err != nil {
				return UsageError(err)
			}

			e.text.adaptToTerminal(c, e.output)
			if e.files.hasInput() {
				return e.explainFromFiles(c)
			}
			if e.target.IsCluster() {
				return e.explainInCluster(c)
			}
			if e.checkAll {
				return e.checkInstance(c, o)
			}

			// Ask the instance on this machine about one connection.
			values := url.Values{
				"dest":      {q.To},
				"from":      {q.From},
				"protocol":  {q.Protocol},
				"namespace": {e.effectiveNamespace(o.instanceNamespace())},
				"output":    {e.output},
				"strict":    {strconv.FormatBool(e.strict)},
			}

			e.text.addToQuery(values)
			if e.probe.enabled {
				return e.probe.runInInstance(c, o, values)
			}
			return o.printResponse(c.Context(), "/explain", values, c.OutOrStdout())
		},
	}

	c.Flags().BoolVar(&e.checkAll, "all", false,
		"check every Service, Ingress, Gateway and route of the namespace, and the addresses that its workloads call")
	c.Flags().BoolVar(&e.listCalls, "calls", false,
		"also list the calls of all workloads, with their verdicts; implies --all")
	c.Flags().BoolVar(&e.strict, "strict", false,
		"exit with code 6 if the answer is not certain or, with --all, also for advisory findings")
	c.Flags().BoolVarP(&e.allNamespaces, "all-namespaces", "A", false, "check all namespaces; implies --all")
	e.files.addFlags(c)
	c.Flags().StringVar(&e.base, "base", "",
		"with --all and -f or -k, report only what has changed since the older checkout at this `path`")
	c.Flags().Var(ListValue(&e.ignoredFindings, check.ParseIgnoreRule), "ignore",
		"with --all, accept the findings with this `code`: CODE, CODE=NAMESPACE/NAME or CODE=PATH; may be repeated")
	c.Flags().StringVar(&q.From, "from", "",
		"source: pod/NAMESPACE/NAME, deploy/NAME, node/NAME, lan, apiserver or an address (default: any pod in the "+
			"namespace)")
	c.Flags().StringVar(&q.Protocol, "protocol", "",
		"tcp, udp or sctp (default: tcp, or udp if the Service has only UDP ports)")
	c.Flags().StringVarP(&q.Namespace, "namespace", "n", "",
		`namespace for names without one (default: the context's namespace, or "default")`)
	e.probe.addFlags(c)
	e.text.addVerboseFlag(c, "show every step in full; with --all, list what was not checked")
	o.AddTargetFlags(c, &e.target, "explain")
	AddOutputFlag(c, &e.output, "text", "json", "yaml", outputSARIF, outputGitHub, outputMarkdown)
	return c
}

// parseArgs reads the destination from args, and rejects invalid flag combinations. It also sets --all if another flag
// implies it, and moves manifest paths from args to e.files.
func (e *explainFlags) parseArgs(args []string) error {
	e.checkAll = e.checkAll || e.allNamespaces || e.listCalls
	args = e.files.extractPaths(args, !e.checkAll)
	switch {
	case len(args) > 1 && !e.checkAll:
		return fmt.Errorf("explain takes one destination, but got %d: %s", len(args), strings.Join(args, " "))
	case !e.checkAll && (len(e.ignoredFindings) > 0 || e.output == outputSARIF || e.output == outputGitHub):
		return errors.New("--ignore, -o sarif and -o github are for findings, so they need --all")
	case !e.checkAll && e.output == outputMarkdown:
		return errors.New("-o markdown is for findings, so it needs --all")
	case !e.checkAll && len(args) == 0:
		return errors.New("explain needs a destination, such as web:80, or --all to check every Service")
	case !e.checkAll:
		e.query.To = args[0]
	case len(args) > 0: // from here on, --all is set
		return errors.New("--all and -A check every Service, so they take no destination; use -n to set the namespace of a " +
			"destination")
	case e.query.From != "" || e.query.Protocol != "":
		return errors.New("--all checks Services for any client, so it takes neither --from nor --protocol")
	}
	return nil
}

// effectiveNamespace returns the namespace to query, or "" for all namespaces.
func (e *explainFlags) effectiveNamespace(fallback string) string {
	if e.allNamespaces {
		return ""
	}
	return cmp.Or(e.query.Namespace, fallback)
}

// explainInCluster explains a connection, or checks all Services, in the cluster of a kubeconfig.
func (e *explainFlags) explainInCluster(c *cobra.Command) error {
	target := remote.Target{Kubeconfig: e.target.Kubeconfig, Context: e.target.Context, Namespace: e.query.Namespace}
	cluster, err := remote.Open(c.Context(), target, query.CandidateNamespaces(e.query)...)
	if err != nil {
		return err
	}

	if e.checkAll {
		namespace := e.effectiveNamespace(cluster.Namespace)
		report := cluster.Check(namespace)
		cluster.IgnoreAnnotated(c.Context(), &report, namespace)
		return e.printReport(c, report)
	}

	result, err := cluster.Explain(e.query)
	if err != nil {
		return err
	}

	// Print the result even if the probe fails. The probe's error then takes precedence over the result's exit code.
	probeErr := e.probe.runInCluster(c, e.target, cluster, e.query, &result)
	printErr := printResult(c.OutOrStdout(), e.output, result, e.text.writeResult, result.ExitCode(e.strict))
	return cmp.Or(probeErr, printErr)
}

// printResult prints result in the given output format, using writeText for text. It returns a non-zero code as an
// ExitError.
func printResult[T explain.Result | check.Report | ingress.Migration](w io.Writer, output string, result T,
	writeText func(io.Writer, T) error, code int) error {
	var err error
	if output == controlsocket.OutputText {
		err = writeText(w, result)
	} else {
		err = controlsocket.Encode(w, output, result)
	}
	if err != nil || code == 0 {
		return err
	}
	return &ExitError{Code: code}
}
