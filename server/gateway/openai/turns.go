package openai

// messageDepth is the nesting depth of a message: the body, the list of messages, and the message.
const messageDepth = 3

// turnFinder finds the turns of a conversation while the scanner passes over its messages. The positions
// are offsets in the body, or 0 if there is no such message.
type turnFinder struct {
	openingEnd int  // end of the last message before the first answer
	historyEnd int  // end of the last answer
	isAnswer   bool // the model has written the current message
}

// addMember takes a member of the current message as raw JSON.
func (f *turnFinder) addMember(key, value []byte) {
	switch string(key) {
	case `"role"`:
		f.isAnswer = f.isAnswer || string(value) == `"assistant"`
	case `"type"`: // an item of the Responses API
		f.isAnswer = f.isAnswer || string(value) == `"function_call"` || string(value) == `"reasoning"`
	}
}

func (f *turnFinder) endMessage(end int) {
	if f.isAnswer {
		f.historyEnd = end
	}
	if f.historyEnd == 0 {
		f.openingEnd = end
	}
	f.isAnswer = false
}

// Opening returns the raw JSON of the messages before the first answer, which every turn of a
// conversation repeats. The result is empty if the prompt is not a list of messages.
func (a *ModelRequest) Opening() []byte { return a.Prompt[:a.openingBytes] }

// EstimateHistoryTokens returns the approximate number of input tokens up to the end of the last answer.
// The result is 0 for the first turn.
func (a *ModelRequest) EstimateHistoryTokens() int {
	if a.historyBytes == 0 {
		return 0
	}
	return (a.historyBytes + a.preambleBytes) / bytesPerToken
}
