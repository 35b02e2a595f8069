# Save as .github/workflows/minato.yaml, and fill in the URL and the checksum of the client's archive.
# The job has no secret and no write token, and runs no code of the pull request. Never use pull_request_target here.
name: minato
on: pull_request
permissions:
  contents: read
jobs:
  explain:
    runs-on: ubuntu-latest
    timeout-minutes: 10
    env:
      MINATO_URL: https://downloads.example.com/kubectl-minato-linux-amd64.tar.gz
      MINATO_SHA256: replace-with-the-checksum
    steps:
      - name: Install the client
        working-directory: ${{ runner.temp }}
        run: |
          curl -fsSL -o minato.tar.gz "$MINATO_URL"
          echo "$MINATO_SHA256  minato.tar.gz" | sha256sum -c
          tar -xzf minato.tar.gz kubectl-minato
      # This checks out the merge of the pull request into its target. The first parent of that merge is the base.
      - uses: actions/checkout@v5
        with:
          fetch-depth: 2
          persist-credentials: false
      - name: Check what the pull request changes
        run: |
          git worktree add --detach "$RUNNER_TEMP/base" HEAD^1
          explain() { "$RUNNER_TEMP/kubectl-minato" explain --all -f . --base "$RUNNER_TEMP/base" "$@"; }
          explain -o markdown >> "$GITHUB_STEP_SUMMARY" || true # the next command sets the exit code
          explain -o github
