package client

import (
	"cmp"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"minato/internal/migrate/ingress"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/text/plural"
)

// exitBehaviorDiffers is the exit code of `migrate ingress --strict` if any Ingress would behave differently or fail
// closed.
const exitBehaviorDiffers = 3

func migrateCommand(o *Options) *cobra.Command {
	c := &cobra.Command{Use: "migrate", Short: "Check what minato would do in another cluster, and migrate it to minato"}
	c.AddCommand(migrateClusterCommand(o), migrateIngressCommand(o))
	return c
}

// migrateIngressFlags holds the flags of `minato migrate ingress`.
type migrateIngressFlags struct {
	output, namespace  string
	target             Target
	files              manifestFlags
	policy             model.IngressPolicy
	valuesOnly, strict bool
}

func migrateIngressCommand(o *Options) *cobra.Command {
	var f migrateIngressFlags
	c := &cobra.Command{
		Use:   "ingress",
		Short: "Check an ingress-nginx installation, and print the settings that minato needs to replace it",
		Long: "Reads each ingress-nginx with its flags, ConfigMaps and Services. For each Ingress, it reports whether\n" +
			"everything will work, what will differ, and which requests would fail closed because minato cannot\n" +
			"enforce their access control.\n" +
			"It changes nothing, and minato does not have to be installed. With -f, it reads\n" +
			"manifests, and needs no cluster.\n" +
			"Exit code 0: the check has run; 1: it failed, or a manifest has an error; 3: with --strict,\n" +
			"something differs or fails closed.",
		Example: "  minato migrate ingress --context production\n" +
			"  minato migrate ingress --context production --values > values.yaml\n" +
			"  helm template ingress-nginx ./chart | minato migrate ingress --strict -f - -f apps/",
		RunE: func(c *cobra.Command, args []string) error {
			if f.files.hasInput() {
				f.files.Paths = append(f.files.Paths, args...) // the shell has expanded `-f *.yaml`
			} else if err := cobra.NoArgs(c, args); err != nil {
				return UsageError(err)
			}
			return f.run(c)
		},
	}

	f.files.addFlags(c)
	c.Flags().StringVarP(&f.namespace, "namespace", "n", "",
		`with -f, namespace of the objects that have none (default: "default")`)
	c.Flags().BoolVar(&f.valuesOnly, "values", false, "print only the values for minato's chart")
	c.Flags().BoolVar(&f.strict, "strict", false, "exit with code 3 if anything differs or fails closed")
	c.Flags().BoolVar(&f.policy.ShareHosts, "share-hosts", false,
		"let namespaces share hosts in all classes (default: only in classes where they already do)")
	c.Flags().Var(RepeatedValue("stringSlice", f.policy.AddTakeOverConfigMaps), "take-over-configmap",
		"ConfigMap of ingress-nginx, as [CLASS=]NAMESPACE/NAME or none (default: auto-detect)")
	o.AddTargetFlags(c, &f.target, "check")
	addDefaultOutputFlag(c, &f.output)
	return c
}

// checkIngresses validates the flags, and checks the ingress-nginx installation in the manifests or the cluster.
func (f *migrateIngressFlags) checkIngresses(c *cobra.Command) (ingress.Migration, error) {
	var misuse string
	switch {
	case f.valuesOnly && c.Flags().Changed("output"):
		misuse = "--values prints YAML, so it takes no -o; the output of -o json has the values too"
	case f.files.hasInput() && (f.target.Kubeconfig != "" || f.target.Context != ""):
		misuse = "-f reads no cluster, so it takes neither --kubeconfig nor --context"
	case f.files.hasInput():
		return ingress.CheckFiles(c.Context(), f.files.buildInput(c, f.namespace), f.policy)
	case f.namespace != "":
		misuse = "-n needs -f; in a cluster, the Ingresses of all namespaces are checked"
	default:
		api, err := kube.NewUserClient(f.target.Kubeconfig, f.target.Context)
		if err != nil {
			return ingress.Migration{}, err
		}
		return ingress.Check(c.Context(), api, f.policy)
	}
	return ingress.Migration{}, UsageError(errors.New(misuse))
}

func (f *migrateIngressFlags) run(c *cobra.Command) error {
	migration, err := f.checkIngresses(c)
	if err != nil {
		return err
	}

	// Report invalid manifests rather than differences, because the check has skipped the invalid objects.
	err = manifestErrors(migration.Errors)
	if err == nil && f.strict && !migration.IsLossless() {
		err = &ExitError{Code: exitBehaviorDiffers, Err: errors.New("something differs from ingress-nginx, or fails closed")}
	}

	switch {
	case !f.valuesOnly: // print the report in any case, and return err afterwards
		writeText := func(w io.Writer, migration ingress.Migration) error { return migration.WriteText(w) }
		return cmp.Or(printResult(c.OutOrStdout(), f.output, migration, writeText, 0), err)
	case err != nil: // print no values, so that a script cannot install them
		return err
	case len(migration.RootsWithOtherValues) > 0:
		return fmt.Errorf("the manifests have alternatives that need different values: %s; choose one with -k or -f",
			plural.List(migration.RootsWithOtherValues, 3))
	}
	return migration.WriteValues(c.OutOrStdout())
}
