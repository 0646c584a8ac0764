// How a call has ended, with the numbers of the data.
export enum Outcome { Ok, Failed, Unknown }
