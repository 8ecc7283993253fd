module carrack.test/standard

go 1.26.8
