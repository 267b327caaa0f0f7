// This folder has no Go packages. Being a module of its own keeps it out of the download of Tenure's module.
module github.com/tenure-go/tenure/findings

go 1.26.0
