package laptop

import "testing"

func TestDeletedFilesAreReportedAndFailThePull(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("job.yaml", "{command: echo result >small; truncate -s 300M scratch, resources: {disk: 1Mi}}")
	l.runCLI("run", "--wait", "job.yaml").checkOutput(0, "300 MiB of written files were deleted")
	l.runCLI("pull", "job", "saved").checkOutput(5, "saved lacks some files that job-1 wrote")
	l.runProgram("", "ls", "saved").checkOutput(0, "small", "!scratch")
}
