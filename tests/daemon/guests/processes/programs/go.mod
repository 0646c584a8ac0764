module threads

go 1.25
