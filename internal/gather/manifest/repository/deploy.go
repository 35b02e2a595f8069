package repository

import (
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/helm"
	"minato/internal/gather/manifest/kustomize"
	"minato/internal/text/redact"
)

// maxDeployers ends a root whose deployers make new ones forever.
const maxDeployers = 10_000

// deployer is an object that makes a controller deploy further objects.
type deployer struct {
	UnrenderedSource
	written *document.Document
	folder  string // empty if it does not deploy a folder of this repository
	cluster string // empty for the one that it is in

	// plain chooses the files of a folder without a kustomization, by their paths below it. If it is nil, the folder
	// gets a kustomization as from Flux.
	plain     func(path string, isFolder bool) bool
	edit      func(*kustomize.Kustomization)
	namespace string // of the objects that have none after rendering
	variables *variables
	chart     *release // nil unless it deploys one
	part      string   // tells the charts of one object apart
}

// deployersOf returns the deployers that a document stands for. at is nil if they are not to be followed.
func deployersOf(d *document.Document, at *place) (all []deployer, is bool) {
	if !d.Mentions(".toolkit.fluxcd.io/") && !d.Mentions("argoproj.io/v") && !d.Mentions("helm.cattle.io/") {
		return nil, false
	}

	h := d.Header()
	value, _ := d.JSON()
	switch group, _, _ := strings.Cut(h.APIVersion, "/"); h.Kind + "." + group {
	case "Kustomization.kustomize.toolkit.fluxcd.io":
		all = []deployer{fluxKustomization(d, at)}
	case "HelmRelease.helm.toolkit.fluxcd.io", "HelmChart.helm.cattle.io":
		all = []deployer{helmRelease(d, at)}
	case "Application.argoproj.io":
		all = application(value, at)
	case "ApplicationSet.argoproj.io":
		all = applicationSet(value, at)
	default:
		return nil, false
	}

	for i := range all {
		all[i].written = d
		all[i].Name = h.Kind + " " + strings.TrimPrefix(d.Namespace()+"/"+h.Metadata.Name, "/")
	}
	return all, true
}

// place is where a deployer was found.
type place struct {
	*survey
	file string
}

// tops returns the folders that the paths of deployers may start at, the likeliest first. A controller may get only a
// part of a repository, as an OCI artifact.
func (p *place) tops() (all []string) {
	if p == nil {
		return nil
	}

	top := document.GitRoot(p.file)
	if top != "" {
		all = append(all, top)
	}

	// Without git, the folders that the user works in or has named are the limit.
	known := func(folder string) bool {
		return document.IsWithin(p.cwd, folder) ||
			slices.ContainsFunc(p.paths, func(a argument) bool { return a.real != "" && document.IsWithin(a.real, folder) })
	}

	for folder := filepath.Dir(p.file); folder != top && folder != filepath.Dir(folder); folder = filepath.Dir(folder) {
		if top != "" || known(folder) {
			all = append(all, folder)
		}
	}
	return all
}

// find returns the folder that a deployer's path means, or "". The files do not tell which repository they are. So a
// source counts as this one if the path exists. Every repository has the path ".", so that needs ownSource.
func (p *place) find(path string, ownSource func(top string) bool) string {
	path = filepath.Clean("./" + path)
	for _, top := range p.tops() {
		folder := realPath(filepath.Join(top, path))
		if document.IsSafeToRead(cmp.Or(document.GitRoot(p.file), top), folder) && document.IsDir(folder) &&
			(path != "." || ownSource(top)) {
			return folder
		}
	}
	return ""
}

// deployment follows the deployers of one entry.
type deployment struct {
	*survey
	entry    entry
	clusters map[string]*Root
	seen     map[string]bool
	later    []func()   // what needs the ConfigMaps of all deployers
	releases []deployer // whose charts wait for Helm
	// settings has the objects as they are written, and deployedObjects has them with the values of their variables.
	settings, deployedObjects settings
}

func newDeployment(s *survey, e entry) *deployment {
	return &deployment{
		survey:          s,
		entry:           e,
		clusters:        map[string]*Root{},
		seen:            map[string]bool{},
		settings:        settings{},
		deployedObjects: settings{},
	}
}

// deploy returns a root for each cluster that an entry deploys to.
func deploy(s *survey, e entry) []*Root {
	d := newDeployment(s, e)
	files := slices.Clone(e.files)
	deploysItself := func(file string) bool {
		return slices.ContainsFunc(s.sourcesIn(file), func(o source) bool { return document.IsWithin(o.folder, file) })
	}
	if i := slices.IndexFunc(files, deploysItself); i > 0 { // it may deploy the others, with changes
		files[0], files[i] = files[i], files[0]
	}

	for _, file := range files {
		switch {
		case e.kustomization:
			d.add(d.render(deployer{folder: filepath.Dir(file)}), file, deployer{})
		case e.chart:
			d.addChart(file)
		case !s.deployed[file]:
			d.add(s.documents(file), file, deployer{})
		}
		s.deployed[file] = true
	}
	return d.finish()
}

// finish does the work that had to wait. A chart may make further deployers.
func (d *deployment) finish() (all []*Root) {
	for depth := 1; len(d.later)+len(d.releases) > 0; depth++ {
		for ; len(d.later) > 0; d.later = d.later[1:] {
			d.later[0]()
		}
		d.renderCharts(depth)
	}
	for _, cluster := range slices.Sorted(maps.Keys(d.clusters)) {
		if root := d.clusters[cluster]; len(root.Documents)+len(root.Problems) > 0 {
			all = append(all, root)
		}
	}
	return all
}

func (d *deployment) root(cluster string) *Root {
	if d.clusters[cluster] == nil {
		first := d.entry.files[0]
		name := d.name(filepath.Dir(first))
		if !d.entry.kustomization && !d.entry.chart {
			name = d.name(first)
		}
		if len(d.entry.files) > 1 {
			name += andOthers
		}
		if cluster != "" {
			name += " for " + redact.URL(cluster)
		}
		d.clusters[cluster] = &Root{Name: name, entry: first, cluster: cluster, path: d.entry.path}
	}
	return d.clusters[cluster]
}

// add adds the documents that a deployer has got from the place of a file, and follows the deployers among them.
func (d *deployment) add(documents []*document.Document, file string, by deployer) {
	root := d.root(by.cluster)
	for _, one := range documents {
		d.settings.note(one)
	}

	follow := func(one *document.Document) (is bool) {
		deployers, is := deployersOf(one, &place{d.survey, file})
		for _, next := range deployers {
			next.cluster = cmp.Or(next.cluster, by.cluster)
			d.follow(next)
		}
		return is
	}

	for _, one := range documents {
		if _, is := deployersOf(one, nil); is && !strings.HasPrefix(one.Header().Kind, "Helm") {
			one, _ = by.variables.apply(one, d.settings)
			follow(one)
			continue
		}

		d.later = append(d.later, func() {
			// An entry that one of its own deployers has deployed is there already.
			if by.written == nil && d.deployedBy[file] == d.entry.files[0] {
				return
			}

			one, problems := by.variables.apply(one, d.settings)
			root.Problems = append(root.Problems, problems...)
			switch {
			case follow(one):
			case by.plain != nil && d.argoExcludes(one):
				root.withhold(one)
			default:
				d.deployedObjects.note(one)
				root.Documents = append(root.Documents, one)
			}
		})
	}
}

func (d *deployment) follow(next deployer) {
	key := strings.Join([]string{next.written.Header().Metadata.Name, next.Release, next.Namespace, next.cluster,
		next.folder, next.part}, "\x00")
	if d.seen[key] || len(d.seen) > maxDeployers {
		return
	}

	d.seen[key] = true
	switch {
	case len(d.seen) > maxDeployers:
		root := d.root("")
		root.Problems = append(root.Problems, document.Diagnostic{
			Position: next.written.Locate(""),
			Reason:   fmt.Sprintf("its root has more than the limit of %d Kustomizations and Applications", maxDeployers),
		})
	case next.chart != nil && d.helm != nil:
		d.releases = append(d.releases, next)
	case next.folder == "":
		d.root(next.cluster).leaveOut(next)
	default:
		if next.plain != nil && hasJsonnet(next.folder) {
			d.root(next.cluster).leaveOut(next)
		}
		d.add(d.render(next), filepath.Join(next.folder, "kustomization.yaml"), next)
	}
}

// render returns the objects of a deployer's folder.
func (d *deployment) render(by deployer) (all []*document.Document) {
	root := d.root(by.cluster)
	target := kustomize.Target{Dir: by.folder, Edit: by.edit, DisplayName: d.name, Helm: d.helm}
	if d.helm != nil {
		target.RootDir = (&place{d.survey, filepath.Join(by.folder, helm.ChartFile)}).bound()
	}

	if !hasKustomization(by.folder) {
		target.Resources = d.manifestsIn(by)
		if by.plain != nil {
			for _, file := range target.Resources {
				d.take(file, by)
				if slices.ContainsFunc(d.documents(file),
					func(one *document.Document) bool { return one.Mentions(skipMark) }) {
					root.Problems = append(root.Problems, document.Diagnostic{
						Position: document.Position{File: d.name(file)},
						Warning:  true,
						Reason:   "Argo CD skips it, because it contains " + skipMark,
					})
					continue
				}
				for _, one := range d.documents(file) {
					all = append(all, one.WithNamespace(by.namespace))
				}
			}
			return all
		}
	}

	result := kustomize.Render(target)
	for _, file := range slices.Concat(result.Files, target.Resources) {
		d.take(file, by)
	}

	if result.Failed {
		d.takeAll(by.folder, by)
		result.Unrendered = []kustomize.UnrenderedSource{{
			Source:    "the kustomization " + d.name(by.folder),
			Namespace: by.Namespace,
		}}
	}

	root.Problems = append(root.Problems, result.Problems...)
	for _, gap := range result.Unrendered {
		if gap.Release != "" {
			gap.Namespace = cmp.Or(gap.Namespace, by.namespace)
		}
		root.Unrendered = append(root.Unrendered, UnrenderedSource{
			Name:      gap.Source,
			Namespace: gap.Namespace,
			Release:   gap.Release,
		})
	}

	for _, one := range result.Documents {
		all = append(all, one.WithNamespace(by.namespace))
	}
	return all
}

func hasJsonnet(folder string) bool {
	scripts, _ := filepath.Glob(filepath.Join(folder, "*.jsonnet")) // a name that is no valid pattern finds none
	return len(scripts) > 0
}

func hasKustomization(folder string) bool {
	file := kustomize.FindFile(folder)
	return file != "" && !kustomize.ReadOutline(file).IsOtherKind
}

// take records that a file is part of a root.
func (d *deployment) take(file string, by deployer) {
	d.deployed[file], d.deployed[filepath.Dir(file)] = true, true
	if by.written != nil {
		d.deployedBy[file] = d.entry.files[0]
	}
}

// takeAll is take for what a kustomization lists, which kustomize may not have got to.
func (d *deployment) takeAll(folder string, by deployer) {
	file := kustomize.FindFile(folder)
	d.take(cmp.Or(file, folder), by)
	if file == "" || d.seen[file] {
		return
	}
	d.seen[file] = true
	for _, used := range d.outlines[file].Dependencies {
		d.takeAll(used, by)
	}
}

// manifestsIn lists what a controller takes from a folder without a kustomization. For Flux, a folder with one stands
// for all that is below it. Files without objects are left out, since .sourceignore usually names them.
func (d *deployment) manifestsIn(by deployer) []string {
	all := []string{}
	_ = filepath.WalkDir(by.folder, func(file string, entry fs.DirEntry, err error) error { // the walk returns no error
		below := filepath.ToSlash(strings.TrimPrefix(file, by.folder+string(filepath.Separator)))
		switch {
		case err != nil || file == by.folder:
		case entry.IsDir() && (entry.Name()[0] == '.' || helm.IsChart(file) || (by.plain != nil && !by.plain(below, true))):
			return fs.SkipDir
		case entry.IsDir() && by.plain == nil && hasKustomization(file):
			if !kustomize.ReadOutline(kustomize.FindFile(file)).IsComponent {
				all = append(all, file)
			}
			return fs.SkipDir
		case !HasManifestName(file) || !document.IsFile(file):
		case kustomize.IsKustomizationFile(file) && hasKustomization(filepath.Dir(file)):
		case (by.plain != nil && !by.plain(below, false)) || (by.plain == nil && strings.HasSuffix(file, ".json")):
		case slices.ContainsFunc(d.documents(file), (*document.Document).IsObject):
			all = append(all, file)
		}
		return nil
	})
	return all
}
