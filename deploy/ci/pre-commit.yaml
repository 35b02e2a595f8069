# Add to .pre-commit-config.yaml. kubectl-minato must be on your PATH.
# The hook compares the staged files with HEAD. Before the first commit, the base is empty.
repos:
  - repo: local
    hooks:
      - id: minato
        name: minato explain
        language: system
        pass_filenames: false
        always_run: true # also for a commit that only deletes files
        entry: >-
          sh -ec '
          work=$(mktemp -d); trap "rm -rf \"$work\"" EXIT; mkdir "$work/old" "$work/new";
          git checkout-index --all --prefix="$work/new/";
          export GIT_INDEX_FILE="$work/index";
          if git rev-parse -q --verify HEAD > /dev/null; then
          git read-tree HEAD; git checkout-index --all --prefix="$work/old/"; fi;
          cd "$work/new"; kubectl-minato explain --all -f . --base ../old'
