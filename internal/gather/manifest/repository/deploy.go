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

// maxDeployers limits the Kustomizations, Applications and HelmReleases of one root, in case they keep generating new
// ones.
const maxDeployers = 10_000

// deployer is an object that tells a controller to deploy more objects, such as a Flux Kustomization, a HelmRelease or
// an Argo CD Application.
type deployer struct {
	UnrenderedSource
	doc           *document.Document
	dir           string // the local directory that it deploys, if any
	targetCluster string // target cluster; empty for the cluster that contains the deployer

	// fileFilter is set only for Argo CD. It selects the files to deploy, by relative path, from a directory without a
	// kustomization.
	fileFilter        func(path string, isFolder bool) bool
	editKustomization func(*kustomize.Kustomization)
	defaultNamespace  string // default for rendered objects without a namespace
	postBuild         *postBuild
	chart             *chartRelease // nil unless it deploys a chart
	sourceField       string        // the source's field in an Application, which tells its charts apart
}

// isArgoCD reports whether d deploys a directory as an Argo CD Application does.
func (d deployer) isArgoCD() bool { return d.fileFilter != nil }

// parseDeployers parses a Flux Kustomization, a Helm release, or an Argo CD Application or ApplicationSet. isDeployer
// is false for other kinds. If origin is nil, the paths in the document are not resolved.
func parseDeployers(d *document.Document, origin *deployerFile) (deployers []deployer, isDeployer bool) {
	if !d.Mentions(".toolkit.fluxcd.io/") && !d.Mentions("argoproj.io/v") && !d.Mentions("helm.cattle.io/") {
		return nil, false
	}

	h := d.Header()
	value, _ := d.JSON()
	switch group, _, _ := strings.Cut(h.APIVersion, "/"); h.Kind + "." + group {
	case "Kustomization.kustomize.toolkit.fluxcd.io":
		deployers = []deployer{fluxKustomizationDeployer(d, origin)}
	case "HelmRelease.helm.toolkit.fluxcd.io", "HelmChart.helm.cattle.io":
		deployers = []deployer{helmReleaseDeployer(d, origin)}
	case "Application.argoproj.io":
		deployers = applicationDeployers(value, origin)
	case "ApplicationSet.argoproj.io":
		deployers = applicationSetDeployers(value, origin)
	default:
		return nil, false
	}

	for i := range deployers {
		deployers[i].doc = d
		deployers[i].Name = h.Kind + " " + strings.TrimPrefix(d.Namespace()+"/"+h.Metadata.Name, "/")
	}
	return deployers, true
}

// deployerFile is the file in which a deployer was found. The deployer's paths are resolved relative to it.
type deployerFile struct {
	*scanner
	file string
}

// candidateRepoDirs returns the directories that a deployer's paths may be relative to, most likely first. The git root
// is not the only candidate, because a controller may receive just a subtree as an OCI artifact.
func (p *deployerFile) candidateRepoDirs() (roots []string) {
	if p == nil {
		return nil
	}

	gitRoot := p.tree.Root(p.file)
	if gitRoot != "" {
		roots = append(roots, gitRoot)
	}

	// Without git, stay within the working directory and the input paths.
	isUserDir := func(dir string) bool {
		return document.IsWithin(p.cwd, dir) ||
			slices.ContainsFunc(p.paths, func(a inputPath) bool {
				return a.resolved != "" && document.IsWithin(a.resolved, dir)
			})
	}

	for dir := filepath.Dir(p.file); dir != gitRoot && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if gitRoot != "" || isUserDir(dir) {
			roots = append(roots, dir)
		}
	}
	return roots
}

// resolveDir returns the local directory that a deployer's path refers to, or "". The path may belong to another git
// repository, which the manifests do not reveal, so any path that exists locally is accepted. The exception is ".",
// which always exists: it is accepted only if isLocalSource returns true.
func (p *deployerFile) resolveDir(path string, isLocalSource func(top string) bool) string {
	path = filepath.Clean("./" + path)
	for _, top := range p.candidateRepoDirs() {
		dir := realPath(filepath.Join(top, path))
		boundary := cmp.Or(p.tree.Root(p.file), top)
		isUsable := document.IsSafeToRead(boundary, dir) && !p.tree.Hides(dir) && document.IsDir(dir)
		if isUsable && (path != "." || isLocalSource(top)) {
			return dir
		}
	}
	return ""
}

// deployment renders one entry point, and recursively all the Kustomizations, Applications and Helm releases in it.
type deployment struct {
	*scanner
	entry           entryPoint
	rootsByCluster  map[string]*Root
	visited         map[string]bool
	deferredSteps   []func()   // work that must wait until all ConfigMaps are known
	pendingReleases []deployer // Helm releases that are not rendered yet
	// Flux's postBuild variables are not yet substituted in objectsBeforeSubstitution, but are in deployedObjects.
	objectsBeforeSubstitution, deployedObjects objectIndex
}

func newDeployment(s *scanner, e entryPoint) *deployment {
	return &deployment{
		scanner:                   s,
		entry:                     e,
		rootsByCluster:            map[string]*Root{},
		visited:                   map[string]bool{},
		objectsBeforeSubstitution: objectIndex{},
		deployedObjects:           objectIndex{},
	}
}

// deployEntry renders an entry point and returns one root for each cluster that it deploys to.
func deployEntry(s *scanner, e entryPoint) []*Root {
	d := newDeployment(s, e)
	files := slices.Clone(e.files)
	deploysItself := func(file string) bool {
		return slices.ContainsFunc(s.deployTargetsIn(file), func(o deployTarget) bool {
			return document.IsWithin(o.dir, file)
		})
	}
	// A Kustomization or Application that deploys its own directory may patch the other files there, so process its file
	// first.
	if i := slices.IndexFunc(files, deploysItself); i > 0 {
		files[0], files[i] = files[i], files[0]
	}

	for _, file := range files {
		switch {
		case e.isKustomization:
			docs := d.renderDir(deployer{dir: filepath.Dir(file)})
			d.addDocuments(docs, file, deployer{})
		case e.isChart:
			d.addChart(file)
		case !s.deployedPaths[file]:
			d.addDocuments(s.loadDocuments(file), file, deployer{})
		}
		s.deployedPaths[file] = true
	}
	return d.renderPending()
}

// renderPending runs the deferred steps, renders the pending charts and returns the non-empty roots. It loops because a
// chart's output may contain further releases or Applications.
func (d *deployment) renderPending() (roots []*Root) {
	for depth := 1; len(d.deferredSteps)+len(d.pendingReleases) > 0; depth++ {
		for ; len(d.deferredSteps) > 0; d.deferredSteps = d.deferredSteps[1:] {
			d.deferredSteps[0]()
		}
		d.renderCharts(depth)
	}

	for _, cluster := range slices.Sorted(maps.Keys(d.rootsByCluster)) {
		if root := d.rootsByCluster[cluster]; len(root.Documents)+len(root.Problems) > 0 {
			roots = append(roots, root)
		}
	}
	return roots
}

func (d *deployment) ensureRoot(cluster string) *Root {
	if d.rootsByCluster[cluster] == nil {
		first := d.entry.files[0]
		name := d.displayName(filepath.Dir(first))
		if !d.entry.isKustomization && !d.entry.isChart {
			name = d.displayName(first)
		}
		if len(d.entry.files) > 1 {
			name += andOthersSuffix
		}
		if cluster != "" {
			name += " for " + redact.URL(cluster)
		}
		d.rootsByCluster[cluster] = &Root{
			Name:           name,
			entryFile:      first,
			targetCluster:  cluster,
			inputPathIndex: d.entry.inputPathIndex,
		}
	}
	return d.rootsByCluster[cluster]
}

// addDocuments adds the documents of a file to the root, and renders the Kustomizations, Applications and Helm releases
// among them. parent is the object that deploys the file, or the zero value for a file of the entry point.
func (d *deployment) addDocuments(documents []*document.Document, file string, parent deployer) {
	root := d.ensureRoot(parent.targetCluster)
	for _, doc := range documents {
		d.objectsBeforeSubstitution.add(doc)
	}

	follow := func(doc *document.Document) (isDeployer bool) {
		deployers, isDeployer := parseDeployers(doc, &deployerFile{d.scanner, file})
		for _, next := range deployers {
			next.targetCluster = cmp.Or(next.targetCluster, parent.targetCluster)
			d.followDeployer(next)
		}
		return isDeployer
	}

	for _, doc := range documents {
		// Render Kustomizations and Applications first, because they may deploy ConfigMaps that define the variables of other
		// objects.
		if _, isDeployer := parseDeployers(doc, nil); isDeployer && !strings.HasPrefix(doc.Header().Kind, "Helm") {
			doc, _ = parent.postBuild.substituteVariables(doc, d.objectsBeforeSubstitution)
			follow(doc)
			continue
		}

		// Defer all other objects until every ConfigMap with variables is known.
		d.deferredSteps = append(d.deferredSteps, func() {
			// Do not add a file of the entry point again if one of its Kustomizations or Applications has deployed that file.
			if parent.doc == nil && d.deployedBy[file] == d.entry.files[0] {
				return
			}

			doc, problems := parent.postBuild.substituteVariables(doc, d.objectsBeforeSubstitution)
			root.Problems = append(root.Problems, problems...)
			if isHelmRelease := follow(doc); isHelmRelease {
				return
			}
			if parent.isArgoCD() && d.argoExcludes(doc) {
				root.recordExcludedByArgo(doc)
				return
			}
			d.deployedObjects.add(doc)
			root.Documents = append(root.Documents, doc)
		})
	}
}

// followDeployer renders the objects of a deployer, queues its chart, or records it as unrendered. Each deployer is
// followed only once.
func (d *deployment) followDeployer(next deployer) {
	key := strings.Join([]string{next.doc.Header().Metadata.Name, next.Release, next.Namespace, next.targetCluster,
		next.dir, next.sourceField}, "\x00")
	if d.visited[key] || len(d.visited) > maxDeployers {
		return
	}

	d.visited[key] = true
	switch {
	case len(d.visited) > maxDeployers: // this call has exceeded the limit
		root := d.ensureRoot("")
		root.Problems = append(root.Problems, document.Diagnostic{
			Position: next.doc.Locate(""),
			Reason:   fmt.Sprintf("its root has more than the limit of %d Kustomizations and Applications", maxDeployers),
		})
	case next.chart != nil && d.helm != nil:
		d.pendingReleases = append(d.pendingReleases, next)
	case next.dir == "": // a remote source, or a chart without --helm
		d.ensureRoot(next.targetCluster).recordUnrendered(next)
	default:
		// Argo CD also deploys Jsonnet files, which minato cannot render.
		if next.isArgoCD() && hasJsonnet(next.dir) {
			d.ensureRoot(next.targetCluster).recordUnrendered(next)
		}
		docs := d.renderDir(next)
		d.addDocuments(docs, filepath.Join(next.dir, "kustomization.yaml"), next)
	}
}

// renderDir returns the objects in a deployer's directory, rendered with kustomize if necessary.
func (d *deployment) renderDir(dep deployer) (docs []*document.Document) {
	root := d.ensureRoot(dep.targetCluster)
	target := kustomize.Target{Dir: dep.dir, Edit: dep.editKustomization, DisplayName: d.displayName, Helm: d.helm}
	target.Tree = d.tree
	if d.helm != nil {
		origin := &deployerFile{d.scanner, filepath.Join(dep.dir, helm.ChartFile)}
		target.RootDir = origin.allowedDir()
	}

	// Without a kustomization, Flux generates one from the manifests, and Argo CD applies them directly.
	if !hasKustomization(d.tree, dep.dir) {
		target.Resources = d.listManifests(dep)
		if dep.isArgoCD() {
			return d.readArgoManifests(root, target.Resources, dep)
		}
	}

	result := kustomize.Render(target)
	for _, file := range slices.Concat(result.Files, target.Resources) {
		d.markDeployed(file, dep)
	}

	// After a failure, treat the whole kustomization as one unrendered source.
	if result.Failed {
		d.markTreeDeployed(dep.dir, dep)
		result.Unrendered = []kustomize.UnrenderedSource{{
			Source:    "the kustomization " + d.displayName(dep.dir),
			Namespace: dep.Namespace,
		}}
	}

	root.Problems = append(root.Problems, result.Problems...)
	for _, src := range result.Unrendered {
		if src.Release != "" {
			src.Namespace = cmp.Or(src.Namespace, dep.defaultNamespace)
		}
		root.Unrendered = append(root.Unrendered, UnrenderedSource{
			Name:      src.Source,
			Namespace: src.Namespace,
			Release:   src.Release,
		})
	}

	for _, doc := range result.Documents {
		docs = append(docs, doc.WithNamespace(dep.defaultNamespace))
	}
	return docs
}

func (d *deployment) readArgoManifests(root *Root, files []string, dep deployer) (docs []*document.Document) {
	hasSkipMarker := func(doc *document.Document) bool { return doc.Mentions(argoSkipMarker) }
	for _, file := range files {
		d.markDeployed(file, dep)
		if slices.ContainsFunc(d.loadDocuments(file), hasSkipMarker) {
			root.Problems = append(root.Problems, document.Diagnostic{
				Position: document.Position{File: d.displayName(file)},
				Warning:  true,
				Reason:   "Argo CD skips it, because it contains " + argoSkipMarker,
			})
			continue
		}

		for _, doc := range d.loadDocuments(file) {
			docs = append(docs, doc.WithNamespace(dep.defaultNamespace))
		}
	}
	return docs
}

func hasJsonnet(dir string) bool {
	scripts, _ := filepath.Glob(filepath.Join(dir, "*.jsonnet")) // an invalid pattern yields no matches
	return len(scripts) > 0
}

func hasKustomization(tree document.Tree, dir string) bool {
	file := kustomize.FindFile(dir)
	return file != "" && !kustomize.ReadOutline(tree, file).IsOtherKind
}

func (d *deployment) markDeployed(file string, dep deployer) {
	d.deployedPaths[file] = true
	d.deployedPaths[filepath.Dir(file)] = true
	if dep.doc != nil {
		d.deployedBy[file] = d.entry.files[0]
	}
}

// markTreeDeployed marks a kustomization and all its dependencies as deployed. It is needed when kustomize fails before
// it has read them all.
func (d *deployment) markTreeDeployed(dir string, dep deployer) {
	file := kustomize.FindFile(dir)
	d.markDeployed(cmp.Or(file, dir), dep)
	if file == "" || d.visited[file] {
		return
	}

	d.visited[file] = true
	for _, used := range d.kustomizationOutlines[file].Dependencies {
		d.markTreeDeployed(used, dep)
	}
}

// listManifests lists the manifests that Flux or Argo CD would deploy from a directory without a kustomization. For
// Flux, a subdirectory with a kustomization is listed in place of its files.
func (d *deployment) listManifests(dep deployer) []string {
	manifests := []string{}
	_ = filepath.WalkDir(dep.dir, func(file string, entry fs.DirEntry, err error) error { // the callback never fails
		if err != nil || file == dep.dir {
			return nil
		}

		relPath := filepath.ToSlash(strings.TrimPrefix(file, dep.dir+string(filepath.Separator)))
		if entry.IsDir() && (dep.skipsDir(file, relPath) || file == d.tree.Hidden) {
			return fs.SkipDir
		}
		if entry.IsDir() && !dep.isArgoCD() && hasKustomization(d.tree, file) {
			if !kustomize.ReadOutline(d.tree, kustomize.FindFile(file)).IsComponent {
				manifests = append(manifests, file)
			}
			return fs.SkipDir
		}

		// Leave out files without objects, because .sourceignore usually excludes them.
		isSelected := dep.selectsFile(d.tree, file, relPath)
		if isSelected && slices.ContainsFunc(d.loadDocuments(file), (*document.Document).IsObject) {
			manifests = append(manifests, file)
		}
		return nil
	})
	return manifests
}

func (d deployer) skipsDir(dir, relPath string) bool {
	isHidden := filepath.Base(dir)[0] == '.'
	return isHidden || helm.IsChart(dir) || (d.isArgoCD() && !d.fileFilter(relPath, true))
}

func (d deployer) selectsFile(tree document.Tree, file, relPath string) bool {
	if !HasManifestName(file) || !document.IsFile(file) {
		return false
	}
	if kustomize.IsKustomizationFile(file) && hasKustomization(tree, filepath.Dir(file)) {
		return false
	}
	if d.isArgoCD() {
		return d.fileFilter(relPath, false)
	}
	return !strings.HasSuffix(file, ".json")
}
