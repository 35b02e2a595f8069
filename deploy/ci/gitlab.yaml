# Add to .gitlab-ci.yml, and fill in the URL and the checksum of the client's archive.
# The job runs no code of the merge request, and needs no secret. Mark your CI/CD variables as protected, so that it
# gets none, and do not let job tokens push to the repository.
minato:
  image: buildpack-deps:stable-scm
  timeout: 10 minutes
  inherit:
    default: false
    variables: false
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
  variables:
    GIT_DEPTH: "0"
    MINATO_URL: https://downloads.example.com/kubectl-minato-linux-amd64.tar.gz
    MINATO_SHA256: replace-with-the-checksum
  script:
    - work=$(mktemp -d)
    - curl -fsSL -o "$work/minato.tar.gz" "$MINATO_URL"
    - echo "$MINATO_SHA256  $work/minato.tar.gz" | sha256sum -c
    - tar -xzf "$work/minato.tar.gz" -C "$work" kubectl-minato
    # Only a merged results pipeline sets the first variable.
    - git worktree add --detach "$work/base" "${CI_MERGE_REQUEST_TARGET_BRANCH_SHA:-$CI_MERGE_REQUEST_DIFF_BASE_SHA}"
    - explain() { "$work/kubectl-minato" explain --all -f . --base "$work/base" "$@"; }
    - explain -o markdown > "$work/minato.md" || true # the last command sets the exit code
    - mv -fT "$work/minato.md" minato.md # unlike a redirection, this follows no symlink of the merge request
    - explain
  allow_failure:
    exit_codes: 6 # warnings
  artifacts:
    when: always
    expose_as: minato
    paths: [minato.md]
