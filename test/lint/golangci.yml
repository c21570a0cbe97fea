version: "2"
run:
  relative-path-mode: gomod
linters:
  default: none
  enable: [bodyclose, errcheck]
  settings:
    errcheck:
      exclude-functions: [fmt.Fprint, fmt.Fprintf, fmt.Fprintln]
  exclusions:
    rules:
      # Deferred cleanup has nowhere to report an error. Close a written file explicitly.
      - linters: [errcheck]
        source: '^\s*defer '
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
