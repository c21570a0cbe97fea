package stateversion

// PersonalKeys adds AccessKey.personal, for the API keys of members and tasks.
const PersonalKeys = 10
