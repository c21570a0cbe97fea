package stateversion

// SiteRuns adds the rounds of jobs that train across sites, and reserves the names of their artifacts.
const SiteRuns = 10
